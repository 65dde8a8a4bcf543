/** The page of a machine whose cvland has stopped: its fault, routes, groups and history. Also a rollout that includes it. */
import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after } from "node:test";
import { agentStart } from "./agent.mjs";
import { axeCheck } from "./axe.mjs";
import {
  api,
  contextNew,
  controller,
  fitsWidth,
  live,
  logIn,
  menu,
  page,
  run,
  shot,
  step,
  title,
  wgKey,
} from "./stage.mjs";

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

step("a rollout is started for selected machines, followed live, and cancelled", async () => {
  // An external controller may have no packages.
  if (!controller.installDir) return;
  mkdirSync(controller.installDir, { recursive: true });
  writeFileSync(join(controller.installDir, "version"), "99.0.0\n");
  const row = (name) => page.getByRole("row").filter({ has: page.getByRole("link", { name, exact: true }) });
  await menu("Machines").click();
  for (const name of ["a", "nas"]) await page.getByRole("checkbox", { name: `Select ${name}`, exact: true }).check();
  await page.setViewportSize({ width: 375, height: 740 });
  await fitsWidth("the selection");
  await shot("rollout-selection");
  await page.getByRole("button", { name: "Upgrade…" }).click();
  const dialog = page.getByRole("dialog", { name: "Upgrade 2 machines" });
  await dialog.getByLabel("Step size").fill("25%");
  await dialog.getByText("Enter a whole number from 1").waitFor();
  await dialog.getByLabel("Step size").fill("3");
  await shot("rollout-create");
  // A suspended agent stays connected and reports no result, so the rollout keeps running.
  agent.suspend();
  await page.keyboard.press("Enter");
  await title("Upgrade to 99.0.0").waitFor();
  await live(row("nas").getByText("Upgrading"));
  await row("a").getByText("without an agent").waitFor();
  await section("Progress").getByText("3 machines per step").waitFor();
  await fitsWidth("the rollout");
  await axeCheck(page, "rollout", shot);
  await page.getByRole("button", { name: "Cancel rollout" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Cancel rollout" }).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await section("Progress").getByText("Cancelled").waitFor();
  await page.keyboard.press("Escape");
  const list = page.getByRole("list", { name: "Rollouts" }).getByRole("listitem");
  await list.filter({ hasText: "Cancelled" }).waitFor();
  await api("POST", `${tenant}/rollouts`, { nodes: ["b", "c"] });
  await live(list.filter({ hasText: "Completed" }).getByText("2 skipped"));
  await shot("rollouts");
});
