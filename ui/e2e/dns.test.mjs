/** The DNS page: records and split DNS domains, for each role, live and in the past. */
import assert from "node:assert/strict";
import { after } from "node:test";
import { agentStart } from "./agent.mjs";
import { axeCheck } from "./axe.mjs";
import {
  api,
  browserErrors,
  contextNew,
  controller,
  fitsWidth,
  live,
  loggedEvent,
  logIn,
  page,
  pageOpen,
  run,
  shot,
  step,
  title,
  wgKey,
} from "./stage.mjs";

const slug = `dns-${run}`;
const tenant = `/tenants/${slug}`;
const PASSWORD = "correct horse battery";
const MARKUP = `<img src=x onerror=alert(1)> "'&amp; ${"w".repeat(200)}`;
const WIKI = "wiki.office.internal";
let agent;

const region = (name, of = page) => of.getByRole("region", { name, exact: true });
const record = (name, of = page) => region("Records", of).getByRole("listitem").filter({ hasText: name });
const domain = (name, of = page) => region("Split DNS", of).getByRole("listitem").filter({ hasText: name });
const dialog = () => page.getByRole("dialog");
const input = (label) => dialog().getByLabel(label, { exact: true });
const press = (name, of = page) => of.getByRole("button", { name, exact: true }).click();
const stored = async (name) => (await api("GET", `${tenant}/names`)).items.find((item) => item.name === name);

async function submit(action) {
  await press(action, dialog());
  await dialog().waitFor({ state: "detached" });
}

/** Submits the form, and expects the controller's error at one input, which has the focus. */
async function submitRejected(action, label, text) {
  await press(action, dialog());
  const rejected = input(label).and(page.locator("[aria-invalid=true]:focus"));
  const error = page.locator(`[id="${await rejected.getAttribute("aria-describedby")}"]`);
  assert.match(await error.textContent(), text);
  assert.equal(await dialog().getByRole("alert").count(), 1);
}

after(() => agent?.stop());

step("an empty page explains records and split DNS", async () => {
  await api("POST", "/tenants", { slug });
  await api("POST", `${tenant}/cvlans`, { name: "office", ipv4Cidr: "10.86.0.0/24" });
  await api("POST", `${tenant}/cvlans`, { name: "staging", ipv4Cidr: "10.87.0.0/24" });
  const devices = { k1: "office", k2: "office", probe: "staging" };
  const items = Object.entries(devices).map(([name, cvlan]) => ({ cvlan, name, wgPublicKey: wgKey() }));
  await api("POST", `${tenant}/nodes:bulk`, { items });
  const { secret } = await api("POST", `${tenant}/tokens`, { cvlan: "office", maxUses: 1, expiresInSeconds: 600 });
  agent = await agentStart("web", secret);
  await page.goto(`${controller.url}#/${slug}`);
  await logIn(page, controller.user, controller.password);
  await page.getByRole("row").getByRole("link", { name: "web", exact: true }).waitFor();
  await pageOpen("DNS");
  await region("Records").getByText(`such as ${WIKI}`).waitFor();
  await region("Split DNS").getByText("No split DNS domains").waitFor();
  await shot("dns-empty");
});

step("a record is added, with each error at its field", async () => {
  await press("New record");
  await dialog().getByRole("checkbox", { name: /^web/ }).check();
  assert.equal(
    await dialog()
      .getByRole("checkbox", { name: /^probe/ })
      .count(),
    0,
  );
  await input("Name").fill("k1");
  await submitRejected("Add record", "Name", /k1/);
  await input("Name").fill("wiki");
  await input("IP addresses").fill("192.168.1.400");
  await submitRejected("Add record", "IP addresses", /192\.168\.1\.400/);
  await axeCheck(page, "dns-record-add", shot);
  await input("IP addresses").fill("");
  await input("Description").fill(MARKUP);
  await submit("Add record");
  await record(WIKI).getByText(MARKUP, { exact: true }).waitFor();
  await record(WIKI).getByRole("img", { name: "Online", exact: true }).waitFor();
});

step("a domain without a route has a warning, until a route leads to its server", async () => {
  await press("New domain");
  await input("Domain").fill("corp.example");
  await input("DNS servers").fill("ns1.corp.example");
  await submitRejected("Add domain", "DNS servers", /ns1\.corp\.example/);
  await input("DNS servers").fill("10.1.1.53");
  await submit("Add domain");
  await press("Edit domain corp.example in office");
  await input("DNS servers").fill("10.1.1.53, 10.2.2.53");
  await submit("Save");
  const warning = (server) => domain("corp.example").getByText(/route/).filter({ hasText: server });
  await warning("10.1.1.53").waitFor();
  await api("POST", `${tenant}/routes`, { prefix: "10.1.1.0/24", via: "web" });
  await live(warning("10.1.1.53"), { state: "detached" });
  await warning("10.2.2.53").waitFor();
});

step("changes of other sessions appear, and a record without targets is flagged", async () => {
  const add = (name, to) => api("POST", `${tenant}/names`, { cvlan: "office", name, to });
  await add("*.apps", ["k1", "web", "192.168.1.40"]);
  await add("git.corp.example", ["k2"]);
  await live(record("git.corp.example").getByRole("link", { name: "k2" }));
  await api("PATCH", `${tenant}/nodes/k1`, { name: "node-1" });
  await live(record("*.apps").getByRole("link", { name: "node-1" }));
  await api("DELETE", `${tenant}/nodes/k2`);
  await live(record("git.corp.example").getByText("No targets"));
  await axeCheck(page, "dns", shot);
  await page.setViewportSize({ width: 360, height: 740 });
  await fitsWidth("the DNS page");
  await page.setViewportSize({ width: 1440, height: 900 });
  await agent.stopProgram("cvlan-ctrl");
  await live(record(WIKI).getByRole("img", { name: /^Offline/ }));
});

step("an edit keeps a concurrent change of another field", async () => {
  await press(`Edit record ${WIKI}`);
  await input("IP addresses").fill("192.168.1.41");
  await api("PATCH", `${tenant}/names/${(await stored(WIKI)).id}`, { description: "Team wiki" });
  await press("Save", dialog());
  await dialog().getByText(`Another user changed ${WIKI}`).waitFor();
  await submit("Save");
  const { nodes, addresses, description } = await stored(WIKI);
  assert.deepEqual([nodes, addresses, description], [["web"], ["192.168.1.41"], "Team wiki"]);
});

step("a record and its machine link to each other, and Ctrl K finds a domain", async () => {
  await record(WIKI).getByRole("link", { name: "web" }).click();
  await title("web").waitFor();
  await page.getByRole("definition").getByRole("link", { name: WIKI }).click();
  await record(WIKI).waitFor();
  assert.equal(await region("Records").getByRole("listitem").count(), 1);
  await page.keyboard.press("Control+k");
  await dialog().getByRole("combobox").fill("10.2.2.53");
  await dialog()
    .getByRole("option", { name: /corp\.example/ })
    .click();
  await domain("corp.example").waitFor();
  await page.getByRole("searchbox").fill("");
  await record(WIKI).waitFor();
});

step("a member changes only records of the zone, and a read-only user nothing", async () => {
  const inZone = ["*.apps.office.internal", WIKI].flatMap((name) => [`Edit record ${name}`, `Delete record ${name}`]);
  for (const [role, expected] of Object.entries({ member: ["New record", ...inZone], readonly: [] })) {
    await api("POST", `${tenant}/users`, { name: role, role, password: PASSWORD });
    const tab = await (await contextNew()).newPage();
    await tab.goto(`${controller.url}#/${slug}/~dns`);
    await logIn(tab, role, PASSWORD, slug);
    for (const item of [record(WIKI, tab), domain("corp.example", tab)]) await item.waitFor();
    await tab.getByText("web.office.internal").waitFor();
    const buttons = tab.getByRole("main").getByRole("button");
    assert.deepEqual(await buttons.evaluateAll((all) => all.map((it) => it.title || it.textContent)), expected);
    await tab.close();
  }
});

step("a deleted record is in the history, and is restored from the past", async () => {
  const before = await stored(WIKI);
  await press(`Delete record ${WIKI}`);
  await input("Reason").fill("moved");
  await submit("Delete record");
  await record(WIKI).waitFor({ state: "detached" });
  await page.goto(`${controller.url}#/${slug}/~events?q=wiki`);
  await loggedEvent("moved", page).waitFor();
  await page.goto(`${controller.url}#/${slug}/~dns?at=${before.revision}`);
  await record(WIKI).waitFor();
  assert.equal(await region("Records").getByRole("button").count(), 0);
  await press(`Restore DNS record ${WIKI}…`);
  await shot("dns-restore");
  await dialog()
    .getByRole("button", { name: /^Restore/ })
    .click();
  await dialog().waitFor({ state: "detached" });
  const { id, nodes, addresses } = await stored(WIKI);
  assert.deepEqual([id, nodes, addresses], [before.id, before.nodes, before.addresses]);
  // The browser reports each rejected request.
  assert.deepEqual(
    browserErrors.filter((line) => !/status of 4\d\d/.test(line)),
    [],
  );
});
