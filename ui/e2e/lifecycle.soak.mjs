/** Ephemeral tokens, chosen addresses and the replacement of a machine, with real agents. */
import assert from "node:assert/strict";
import { after } from "node:test";
import { agentStart } from "./agent.mjs";
import { axeCheck } from "./axe.mjs";
import { api, controller, live, logIn, menu, page, run, shot, step } from "./stage.mjs";

const slug = `lifecycle-${run}`;
const tenant = `/tenants/${slug}`;
const agents = [];

const dialog = () => page.getByRole("dialog");
const button = (name, of = page) => of.getByRole("button", { name, exact: true });
const row = (name) => page.getByRole("row").filter({ has: page.getByRole("link", { name, exact: true }) });
const tokens = () => page.getByRole("region", { name: "Tokens" });

/** Submits the token form, and starts an agent with the token that the dialog shows. */
async function joinWithToken(hostname) {
  await button("Create token", dialog()).click();
  const commands = await dialog().getByText(/cvj_/).last().textContent();
  await shot(`token of ${hostname}`);
  agents.push(await agentStart(hostname, /cvj_[\w.-]+/.exec(commands)[0]));
  await button("Done", dialog()).click();
}

after(() => Promise.all(agents.map((agent) => agent.stop())));

step("an ephemeral machine joins at the chosen address", async () => {
  await api("POST", "/tenants", { slug });
  await api("POST", `${tenant}/cvlans`, { name: "lab", ipv4Cidr: "10.77.0.0/24" });
  await page.goto(`${controller.url}#/${slug}`);
  await logIn(page, controller.user, controller.password);
  await button("Create token").click();
  await dialog().getByLabel("Ephemeral").check();
  await dialog().getByLabel("Address").fill("10.77.0.9");
  await axeCheck(page, "the token form", shot);
  await joinWithToken("web");
  await row("web").getByText("Online", { exact: true }).waitFor();
  assert.match(await row("web").textContent(), /ephemeral.*10\.77\.0\.9/);
});

step("another machine replaces it, and gets another address", async () => {
  const before = await api("GET", `${tenant}/nodes/web`);
  await page.getByRole("link", { name: "web", exact: true }).click();
  await button("Replace this machine").click();
  await axeCheck(page, "the replacement form", shot);
  await joinWithToken("rebuilt");
  await live(page.getByText(/^rebuilt · /));
  const replaced = await api("GET", `${tenant}/nodes/web`);
  assert.deepEqual([replaced.id, replaced.ipv4, replaced.ephemeral], [before.id, "10.77.0.9", true]);
  await button("Edit").click();
  await dialog().getByLabel("Address").fill("10.77.0.20");
  await shot("the edit form");
  await button("Save", dialog()).click();
  await live(page.getByRole("definition").filter({ hasText: "10.77.0.20" }));
  await shot("the replaced machine");
});

step("an ephemeral machine that is offline needs no attention", async () => {
  await agents.at(-1).stopProgram("cvlan-ctrl");
  await menu("Machines").click();
  await page.reload();
  await row("web")
    .getByText(/^Offline/)
    .waitFor();
  assert.match(await row("web").textContent(), /ephemeral/);
  assert.equal(await page.getByRole("table").getByText("Needs attention").count(), 0);
  await shot("an ephemeral machine");
});

step("the token list shows each token's kind and node", async () => {
  await menu("Networks").click();
  await tokens().getByText("ephemeral · 10.77.0.9 · admitted web").waitFor();
  await tokens().getByText("ephemeral · replaced web").waitFor();
  await shot("the token list");
});
