/** Common tasks of administrators, each with a click budget from the Machines page. Typing is free. */
import assert from "node:assert/strict";
import { cpSync } from "node:fs";
import { join } from "node:path";
import { after } from "node:test";
import { freePort } from "./controller.mjs";
import { phoneKey, phoneMissing, phoneStart } from "./phone.mjs";
import { api, browserErrors, controller, live, logIn, menu, page, run, shot, step, title, wgKey } from "./stage.mjs";
import { vrouterStart } from "./vrouter.mjs";
import { until } from "./wait.mjs";

const slug = `ask-${run}`;
const [one, two] = [`one-${run}`, `two-${run}`];

const running = [];
const row = (name) => page.getByRole("row").filter({ has: page.getByRole("link", { name, exact: true }) });
const machine = (name) => row(name).getByRole("link", { name, exact: true });

after(async () => {
  for (const each of running) await each.stop();
});

/** Counts only mouse clicks. Key presses on buttons also fire click events, with `detail` 0. */
function question(text, clicksMax, answer) {
  step(`${text} (${clicksMax} clicks at most)`, async () => {
    await page.goto("about:blank");
    await page.goto(`${controller.url}#/${slug}`);
    await title("Machines").waitFor();
    await row("db").waitFor();
    await page.evaluate(() => {
      globalThis.clicks = 0;
      addEventListener("click", ({ detail }) => (globalThis.clicks += detail > 0 ? 1 : 0), true);
    });
    await answer();
    const clicks = await page.evaluate(() => globalThis.clicks);
    assert(clicks <= clicksMax, `it took ${clicks} clicks`);
    await shot(`question-${text.replace(/\W+/g, "-").toLowerCase()}`);
  });
}

const gatewayGet = async () => (await api("GET", `/tenants/${slug}/gateways`)).items[0];

async function gatewaySet(vrouters) {
  await api("PUT", `/tenants/${slug}/cvlans/office/gateway`, { vrouters });
  return until(async () => {
    const found = await gatewayGet();
    const isStandbyReady = vrouters.length === 1 || (found.standbyReady && !found.standbyFault);
    assert(found.wgPublicKey && !found.fault && isStandbyReady, JSON.stringify(found));
    return found;
  });
}

const phone = phoneMissing() ? undefined : phoneKey();
if (!phone) console.log(`SKIPPED: no device connects in the browser tests: ${phoneMissing()}`);

step("a network with a gateway, a phone and machines, of which one was refused", async () => {
  await page.goto(`${controller.url}#/${slug}`);
  await api("POST", "/tenants", { slug });
  await api("POST", `/tenants/${slug}/cvlans`, { name: "office", ipv4Cidr: "10.93.0.0/24" });
  const endpoint = `127.0.0.1:${await freePort()}`;
  for (const [name, at] of [
    [one, endpoint],
    [two, `127.0.0.1:${await freePort()}`],
  ]) {
    const { joinToken } = await api("POST", "/vrouters", { name, expiresInSeconds: "600" });
    running.push(vrouterStart(joinToken, at));
  }
  await until(async () => {
    const { items } = await api("GET", "/vrouters");
    assert.equal(items.filter(({ name, state }) => [one, two].includes(name) && state === "joined").length, 2);
  });
  // The phone knows only this vrouter, so a failover before its first handshake would strand it.
  const gateway = await gatewaySet([one]);
  const items = ["db", "ci", "laptop", "mara-phone"].map((name) => ({
    ...{ cvlan: "office", name, throughGateway: name === "mara-phone" },
    wgPublicKey: name === "mara-phone" && phone ? phone.publicKey : wgKey(),
  }));
  await api("POST", `/tenants/${slug}/nodes:bulk`, { items });
  const closed = { name: "db-closed", deny: ["tcp/5432"], from: ["node:ci"], to: ["node:db"] };
  await api("PATCH", `/tenants/${slug}/policy`, { setRules: [closed] });
  const token = { cvlan: "office", maxUses: 1, expiresInSeconds: 600 };
  const { secret } = await api("POST", `/tenants/${slug}/tokens`, token);
  const { nodeUrls } = await api("GET", "/cluster");
  await page.request.post(`${nodeUrls[0]}/client/register`, { data: { token: secret, hostname: "lost" } });
  if (phone) {
    running.push(await phoneStart(phone.privateKey, gateway.wgPublicKey, endpoint));
    await until(async () => assert.equal((await api("GET", `/tenants/${slug}/nodes/mara-phone`)).state, "online"));
  }
  await gatewaySet([one, two]);
  await logIn(page, controller.user, controller.password);
  await title("Machines").waitFor();
});

question("What does not work?", 0, async () => {
  await page.getByRole("rowheader", { name: "Needs attention 1" }).waitFor();
  await page.getByRole("row").filter({ hasText: "lost" }).getByText("Refused").waitFor();
});

question("Why can ci not reach db?", 1, async () => {
  await page
    .getByRole("banner")
    .getByRole("button", { name: /^(Go to|Find|Search)/ })
    .click();
  await page.keyboard.type("why can ci not reach db on tcp/5432?");
  await page.getByRole("option", { name: "blocked by rule db-closed" }).waitFor();
});

question("Is Mara's phone connected?", 1, async () => {
  const state = row("mara-phone").getByText(phone ? "Online" : "Never connected", { exact: true });
  await state.waitFor();
});

question("Who may reach the database?", 1, async () => {
  await machine("db").click();
  const reached = page.getByRole("region", { name: "Inbound access" });
  await reached.getByRole("listitem").filter({ hasText: "laptop" }).waitFor();
});

question("What changed yesterday?", 1, async () => {
  await menu("Events").click();
  await page.getByRole("region", { name: "Events" }).getByText("added to").first().waitFor();
});

question("How do I add a machine?", 1, async () => {
  // A package installs this script beside the controller.
  const script = new URL("../../deploy/package/machine.sh", import.meta.url);
  if (controller.installDir) cpSync(script, join(controller.installDir, "machine.sh"));
  await page.getByRole("button", { name: "Add machine" }).click();
  await page.getByRole("dialog", { name: "New registration token" }).waitFor();
  await page.keyboard.press("Enter");
  const created = page.getByRole("dialog", { name: "Add a machine to office" });
  await created
    .getByText(/^\$ true; for u in 'https:.*curl .*\/install\/machine\.sh.* echo cvj_\S+ \| sh -c/)
    .waitFor();
});

question("How do I add a laptop, without its hotspot's clients?", 2, async () => {
  await page.getByRole("button", { name: "Add machine" }).click();
  await page.getByRole("dialog", { name: "New registration token" }).waitFor();
  await page.keyboard.press("Enter");
  const created = page.getByRole("dialog", { name: "Add a machine to office" });
  const laptop = created.getByRole("checkbox", { name: "Laptop" });
  await laptop.waitFor();
  assert.doesNotMatch(await created.textContent(), /forward.trusted.only/i);
  await laptop.check();
  await created.getByText(/; esac; \[ -n "\$s" \] && .* cvlan "\$u" "\$s" --forward-trusted-only$/).waitFor();
  await created.getByText(/cvlancli set --ctrl-socket \S+ --forward-trusted-only &&/).waitFor();
});

question("How do I cut off a stolen laptop?", 3, async () => {
  await machine("laptop").click();
  await page.getByRole("region", { name: "Machine laptop" }).getByRole("button", { name: "Disable" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Disable", exact: false }).click();
  await live(page.getByRole("region", { name: "Machine laptop" }).getByText("Disabled", { exact: true }));
});

question("Would the second gateway take over?", 1, async () => {
  await page.keyboard.press("Control+k");
  await page.keyboard.type("office");
  await page.getByRole("option", { name: `${slug} / office`, selected: true }).waitFor();
  await page.keyboard.press("Enter");
  // A paused vrouter loses its gateway.
  await until(async () => {
    const { active } = await gatewayGet();
    const sentence = `If ${active} fails, ${active === one ? two : one} takes over`;
    assert(await page.getByRole("region", { name: "Gateway" }).getByText(sentence).isVisible(), sentence);
  });
});

/** Overrides the agent versions in the node list. */
async function withVersions(versions) {
  await page.route(
    (url) => url.pathname.endsWith("/nodes:columns"),
    async (route) => {
      const response = await route.fetch();
      const columns = await response.json();
      const texts = columns.names.map((name) => versions[name] ?? "");
      await route.fulfill({
        response,
        json: { ...columns, agentVersions: { texts, places: texts.map((_, at) => at) } },
      });
    },
  );
}

step("some machines have an earlier version", () => withVersions({ db: "99.0.0", ci: "0.1.0" }));

question("Which machines are old?", 1, async () => {
  await page.getByRole("navigation", { name: "Views" }).getByRole("link", { name: "Upgrade available 1" }).click();
  await row("ci").waitFor();
  await row("db").waitFor({ state: "detached" });
});

step("the browser logged no errors or blocked requests", () => {
  assert.deepEqual(browserErrors, []);
});
