/** The page of a machine whose cvland has stopped: its fault, routes, groups and history. */
import assert from "node:assert/strict";
import { after } from "node:test";
import { agentStart } from "./agent.mjs";
import { axeCheck } from "./axe.mjs";
import { api, contextNew, controller, live, logIn, menu, page, run, shot, step, title, wgKey } from "./stage.mjs";

const slug = `machine-${run}`;
const tenant = `/tenants/${slug}`;
let agent;

const section = (name, of = page) => of.getByRole("region", { name, exact: true });
const lines = (name) => section(name).getByRole("listitem");

after(() => agent?.stop());

step("the menu counts the machines, until it has to count faults", async () => {
  await api("POST", "/tenants", { slug });
  await api("POST", `${tenant}/cvlans`, { name: "lab", ipv4Cidr: "10.77.0.0/24" });
  await page.goto(`${controller.url}#/${slug}`);
  await logIn(page, controller.user, controller.password);
  await page.getByRole("banner").getByText("Live", { exact: true }).waitFor();
  const items = ["a", "b", "c", "d"].map((name) => ({ cvlan: "lab", name, wgPublicKey: wgKey() }));
  await api("POST", `${tenant}/nodes:bulk`, { items });
  await live(menu("Machines").getByText("4", { exact: true }));
  await api("DELETE", `${tenant}/nodes/d`);
  await live(menu("Machines").getByText("3", { exact: true }));
  const { secret } = await api("POST", `${tenant}/tokens`, { cvlan: "lab", maxUses: 1, expiresInSeconds: 600 });
  agent = await agentStart("nas", secret);
  await page.getByRole("row").filter({ hasText: "nas" }).getByText("Online", { exact: true }).waitFor();
  await agent.stopProgram("cvland");
  await menu("Machines").getByRole("img", { name: "1 needs attention" }).waitFor();
  assert.equal(await menu("Machines").textContent(), "Machines1");
});

step("its fault names the remedy, and no error number", async () => {
  await page.getByRole("link", { name: "nas" }).click();
  const state = section("Machine nas").getByRole("status").filter({ hasText: "no packets pass" });
  await state.getByText(/is not running at \S+; start it/).waitFor();
  assert.doesNotMatch(await page.getByRole("main").textContent(), /os error/);
});

step("its own routes, groups and history follow the log", async () => {
  await section("Routes").getByText("Not a subnet router or exit node.").waitFor();
  await section("Groups").getByText("Not in any group.").waitFor();
  await lines("History").first().waitFor();
  await api("POST", `${tenant}/groups`, { name: "others", nodes: ["a"] });
  await api("POST", `${tenant}/groups`, { name: "storage", description: "File servers", nodes: ["nas"] });
  await api("POST", `${tenant}/routes`, { prefix: "192.168.7.0/24", via: "nas" });
  await api("PUT", `${tenant}/nodes/a/tags`, { tags: ["foreign"] });
  await api("PUT", `${tenant}/nodes/nas/tags`, { tags: ["backup"] });
  await live(lines("Routes").getByText("192.168.7.0/24", { exact: true }));
  await live(lines("Groups").getByText("storage"));
  await live(lines("History").filter({ hasText: "backup" }));
  assert.deepEqual(await lines("Groups").allTextContents(), ["storage File servers"]);
  await page.reload();
  await lines("History").filter({ hasText: "backup" }).waitFor();
  assert.match(await lines("History").last().textContent(), /nas joined/);
  assert.doesNotMatch(await section("History").textContent(), /foreign/);
  await section("History").scrollIntoViewIfNeeded();
  await axeCheck(page, "machine", shot);
  await api("PATCH", `${tenant}/groups/storage`, { removeNodes: ["nas"] });
  await live(section("Groups").getByText("Not in any group."));
});

step("a role that may not read the log sees routes and groups, and no history", async () => {
  const rita = { name: "rita", role: "readonly", password: "correct horse battery" };
  await api("POST", `${tenant}/users`, rita);
  const tab = await (await contextNew()).newPage();
  await tab.goto(`${controller.url}#/${slug}/lab/a`);
  await logIn(tab, rita.name, rita.password, slug);
  await title("a", tab).waitFor();
  await section("Groups", tab).getByText("others").waitFor();
  await section("Routes", tab).getByText("Not a subnet router or exit node.").waitFor();
  assert.equal(await section("History", tab).count(), 0);
});
