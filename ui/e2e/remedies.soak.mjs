/** The controls for a tenant's remedies: routes, exit nodes, approvers, large imports and long changes. */
import assert from "node:assert/strict";
import { after } from "node:test";
import { agentStart } from "./agent.mjs";
import { axeCheck } from "./axe.mjs";
import { api, browserErrors, controller, live, logIn, page, run, shot, step, wgKey } from "./stage.mjs";
import { until } from "./wait.mjs";

const slug = `remedies-${run}`;
const path = `/tenants/${slug}`;
const open = (route) => page.goto(`${controller.url}#/${slug}/${route}`);
const press = (name, of = page) => of.getByRole("button", { name, exact: true }).click();
const dialog = () => page.getByRole("dialog");
const check = () => page.getByRole("region", { name: "Connectivity check" });

async function submit(action, form = dialog()) {
  await press(action, form);
  await form.waitFor({ state: "detached" });
}

let router;
after(() => router?.stop());

step("a network has a router and a device", async () => {
  await page.goto(controller.url);
  await api("POST", "/tenants", { slug });
  await api("POST", `${path}/cvlans`, { name: "prod" });
  await api("POST", `${path}/nodes`, { cvlan: "prod", name: "phone", wgPublicKey: wgKey() });
  const { secret } = await api("POST", `${path}/tokens`, { cvlan: "prod", expiresInSeconds: "600" });
  router = await agentStart("nas", secret);
  await until(() => api("GET", `${path}/nodes/nas`));
  await logIn(page, controller.user, controller.password);
});

step("a link that is opened while the start page loads is not redirected", async () => {
  const hash = `#/${slug}/prod/phone`;
  // Unlike a link, pushState fires no event. So the tenants arrive between the change of the URL and `hashchange`.
  const navigateFirst = async (request) => {
    await page.getByRole("banner").waitFor();
    await page.evaluate((href) => history.pushState(null, "", href), hash);
    await request.continue();
  };
  const tenants = /\/tenants(\?|$)/;
  await page.goto("about:blank");
  await page.route(tenants, navigateFirst, { times: 1 });
  const loaded = page.waitForResponse(tenants);
  await page.goto(controller.url);
  await (await loaded).finished();
  await page.evaluate(() => new Promise((done) => requestIdleCallback(done)));

  await page.evaluate(() => dispatchEvent(new HashChangeEvent("hashchange")));
  assert.equal(await page.evaluate(() => location.hash), hash);
  await check().waitFor();
});

step("a failed check leads to the route, whose edit keeps a concurrent change", async () => {
  const { id } = await api("POST", `${path}/routes`, { prefix: "192.168.7.0/24", via: "nas" });
  await open("prod/phone?from=192.168.7.9");
  await check().getByRole("link", { name: "192.168.7.9" }).click();
  await press("Edit route 192.168.7.0/24 via nas");
  await dialog().getByText("Allow", { exact: true }).click();
  await dialog().getByLabel("Publish as").fill("10.201.7.0/24");
  await axeCheck(page, "route-edit", shot);

  await api("PATCH", `${path}/routes/${id}`, { description: "Office" });
  await press("Save");
  await dialog().getByText("Another user changed").waitFor();
  await submit("Save");
  const { prefix, inbound, masquerade, description } = await api("GET", `${path}/routes/${id}`);
  assert.deepEqual([prefix, inbound, masquerade, description], ["10.201.7.0/24", true, true, "Office"]);
});

step("a device gets an exit node, and loses it again", async () => {
  await press("New route");
  await dialog().getByLabel("Subnet", { exact: true }).fill("0.0.0.0/0");
  await dialog().getByRole("combobox").click();
  await page.getByRole("option", { name: "nas" }).click();
  await submit("Add route");

  await open("prod/phone?to=internet");
  const remedy = check().getByText("phone has no exit node");
  await remedy.waitFor();
  for (const [label, state] of Object.entries({ nas: "detached", None: "visible" })) {
    await press("Choose exit node");
    await dialog().getByRole("combobox").selectOption({ label });
    if (label === "nas") await axeCheck(page, "device-exit", shot);
    await submit("Save");
    await live(remedy, { state });
  }
});

step("approvers are added, edited and deleted", async () => {
  const form = page.getByRole("region", { name: "Automatic approval" }).getByRole("form");
  const save = async (action) => {
    await submit(action, form);
    return (await api("GET", `${path}/policy`)).autoApprovers?.items;
  };
  await open("~access?show=subnets");
  await press("New approvers");
  await form.getByLabel("Approvers", { exact: true }).fill("tag:router");
  await form.getByLabel("Prefix").fill("0.0.0.0/0");
  await form.getByText(/^autoApprovers does not accept a \/0 prefix; write exit-node/).waitFor();
  await form.getByLabel("Prefix").fill("exit-node");
  assert.deepEqual(await save("Add approvers"), [{ name: "exit-node", approvers: ["tag:router"] }]);

  await press("Edit the approvers of exit-node");
  await form.getByLabel("Prefix").fill("10.0.0.0/8");
  await axeCheck(page, "approvers", shot);
  assert.deepEqual(await save("Save"), [{ name: "10.0.0.0/8", approvers: ["tag:router"] }]);

  await press("Delete the approvers of 10.0.0.0/8");
  assert.equal(await save("Delete approvers"), undefined);
});

step("a superadmin opens a policy file above the limit of tenants", async () => {
  const text = `{"acls": [{"src": ["tag:web"], "dst": ["tag:db:22"]}]}\n/*${"\n".padEnd(1_024).repeat(1_024)}*/`;
  await open("~access");
  await press("Import…");
  await page
    .getByLabel("Open a file")
    .setInputFiles({ name: "acl", mimeType: "text/plain", buffer: Buffer.from(text) });
  await press("Preview");
  await submit("Import");
  assert.deepEqual((await api("GET", `${path}/policy`)).rules[0].to, ["tag:db"]);
});

step("every event of a long change can be shown", async () => {
  const items = Array.from({ length: 45 }, (_, at) => ({ cvlan: "prod", name: `d${at}`, wgPublicKey: wgKey() }));
  await api("POST", `${path}/nodes:bulk`, { items });
  await open("~events");
  await page
    .getByRole("button", { name: /^Event JSON/ })
    .first()
    .click();
  for (const left of [25, 5]) await press(`Show more events (${left} left)`);
  await page.getByText('"d44"').waitFor();
  assert.equal(await page.getByRole("button", { name: "Show more events" }).count(), 0);
});

step("the browser logged only the refused requests", () => {
  assert.deepEqual(
    browserErrors.filter((error) => !/status of (400|412|422)/.test(error)),
    [],
  );
});
