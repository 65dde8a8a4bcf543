/** Flow logs and logins: from the switch to a rule for denied traffic, and what other roles see of them. */
import assert from "node:assert/strict";
import { axeCheck } from "./axe.mjs";
import { companyCreate, PASSWORD } from "./company.mjs";
import { flowsReport, WORKDAY } from "./flows.mjs";
import {
  api,
  browserErrors,
  contextNew,
  controller,
  fitsWidth,
  live,
  logIn,
  menu,
  origin,
  page,
  pageOpen,
  settled,
  shot,
  step,
  title,
} from "./stage.mjs";
import { until } from "./wait.mjs";

const open = (path, of = page) => of.goto(`${controller.url}#/${path}`);
const button = (name) => page.getByRole("button", { name, exact: true });
const region = (name) => page.getByRole("region", { name, exact: true });
const rows = (name) => page.getByRole("table", { name }).locator("tbody tr");
const hasRows = (name, total) => until(async () => assert.equal(await rows(name).count(), total));

async function checkPage(name) {
  await settled();
  await axeCheck(page, name, async (picture) => {
    await fitsWidth(picture);
    await shot(picture);
  });
}

step("the empty page turns flow logs on", async () => {
  await companyCreate();
  await open("main");
  await logIn(page, controller.user, controller.password);
  await pageOpen("Traffic");
  await button("Turn on in office…").waitFor();
  await shot("traffic-off");
  await button("Turn on in office…").click();
  await button("Save").click();
  await page.getByText("No connections were recorded").waitFor();
  await page.getByText(/Recorded since .* in office/).waitFor();
});

step("the keyboard leads from a denied line to its flows, and to a rule that would allow them", async () => {
  await flowsReport(WORKDAY);
  await page.getByLabel("Time", { exact: true }).selectOption("7d");
  await hasRows("Flows", WORKDAY.length);
  await checkPage("traffic");

  await page.getByRole("link", { name: /to tag db on tcp\/5432: 12 connections denied/ }).press("Enter");
  await hasRows("Flows", 1);
  assert.match(await rows("Flows").textContent(), /bobs-thinkpad.*Bob Okafor.*db.*tcp\/5432.*Denied.*720 B sent/);
  await shot("traffic-line");
  await button("New rule for this traffic").press("Enter");
  await button("Remove tag:db").waitFor();
  await region("Recorded traffic")
    .getByText(/Allows bobs-thinkpad of .Bob Okafor. \(bob\.okafor\) to db on tcp\/5432/)
    .waitFor();
  await button("Add rule").click();
  await page.waitForURL(/~access$/);
});

step("a rule shows its last use, and what its deletion would block", async () => {
  await region("Allow rules").getByRole("listitem").filter({ hasText: "web-to-db" }).getByText("Last used").waitFor();
  await button("Delete web-to-db").click();
  await region("Recorded traffic").getByText("Blocks web to db on tcp/5432").waitFor();
  await checkPage("traffic-replay");
  await button("Cancel").click();
});

step("the table has pages, and its filters are in the URL", async () => {
  await flowsReport(Array.from({ length: 55 }, (_, at) => ["carlas-pixel", "nas", 8000 + at, 1]));
  await pageOpen("Traffic");
  await region("Filters").getByLabel("Destination").fill("nas");
  await page.keyboard.press("Enter");
  await region("Filters").getByLabel("Verdict").selectOption("deny");
  await page.waitForURL(/~traffic\?to=nas&verdict=deny$/);
  await settled();
  await hasRows("Flows", 50);
  await button("Next").click();
  await hasRows("Flows", 5);
});

step("a bar of the time axis narrows the time", async () => {
  const bars = page.getByRole("toolbar", { name: "Connections over time" });
  await bars.getByRole("link", { name: /0 allowed, 55 denied/ }).press("Enter");
  await page.waitForURL(/since=.*until=/);
  await hasRows("Flows", 50);
});

step("the pages of a machine and a user show their connections and logins", async () => {
  await page.request.post(`${origin}/api/v1/auth/login`, {
    data: { name: "bob.okafor", password: "wrong", tenant: "main" },
  });
  await until(async () => assert.equal((await api("GET", "/log/logins?result=failed")).items.length, 1));

  await open("main/office/db");
  await hasRows("Flows", 3);
  await rows("Flows").getByRole("link", { name: "web-to-db" }).waitFor();
  await menu("Users").click();
  await page.getByRole("link", { name: "Ann Lee" }).click();
  await hasRows("Flows", 5);
  await rows("Logins").filter({ hasText: "Password" }).getByText("Logged in").waitFor();
  await shot("traffic-user");
});

step("a search among events points to the logins", async () => {
  await open("main/~events?q=logged+in");
  await page.getByRole("link", { name: "Logins page" }).click();
  await page.getByRole("link", { name: "Logins of the whole cluster" }).click();
  await rows("Logins").getByText("cluster-wide").first().waitFor();
  await checkPage("logins");
  await page.getByLabel("Result").selectOption("failed");
  await hasRows("Logins", 1);
  assert.match(await rows("Logins").textContent(), /bob\.okafor.*main.*Refused.*127\.0\.0\.1/s);
});

step("the suggested rules replace one that allows everything", async () => {
  await api("PUT", "/tenants/main/policy", { rules: [{ name: "open", from: ["any"], to: ["any"], allow: ["all"] }] });
  await open("main/~access");
  await button("Edit open").waitFor();
  await button("Suggest rules…").click();
  await region("Added rules")
    .getByText(/may reach .* on tcp\/5432/)
    .waitFor();
  await region("Recorded traffic").getByText("this would block none").waitFor();
  assert.equal(await page.getByRole("dialog").getByText("Recorded since").count(), 1);
  await shot("traffic-suggestion");
  for (const box of await region("Added rules")
    .getByRole("checkbox", { name: /tcp\/445/ })
    .all())
    await box.uncheck();
  await region("Recorded traffic")
    .getByText(/Blocks bobs-thinkpad of .* to nas on tcp\/445/)
    .waitFor();
  await button("Apply").click();
  await region("Allow rules").getByText("tcp/5432").waitFor();
  assert.equal(await region("Allow rules").getByText("tcp/445").count(), 0);
});

step("a replay sums a scan, and pages through its probes", async () => {
  await flowsReport(Array.from({ length: 95 }, (_, at) => ["carlas-pixel", "nas", 8100 + at, 1]));
  await api("PUT", "/tenants/main/policy", {
    rules: [
      { name: "open", from: ["any"], to: ["any"], allow: ["all"] },
      { name: "closed", from: ["any"], to: ["any"], deny: ["tcp/8000-8999"] },
    ],
  });
  await button("Delete closed").click();
  await region("Recorded traffic")
    .getByText(/Allows a scan of nas by carlas-pixel.*150 probes/)
    .waitFor();
  await button("Show probes (150 left)").click();
  await button("Show probes (50 left)").click();
  await button("All are shown").waitFor();
  assert.equal(
    await region("Recorded traffic")
      .getByText(/to nas on tcp\/8/)
      .count(),
    150,
  );
  await button("Cancel").click();
});

step("the network's page follows the switch", async () => {
  await open("main/office");
  await button("Change flow logs").waitFor();
  await api("PATCH", "/tenants/main/cvlans/office", { flowLogs: "internet" });
  await live(page.getByText("On, with internet"));
  assert.deepEqual(browserErrors, []);
});

step("a page of the past has the traffic until then", async () => {
  const [{ lastSeq }] = (await api("GET", "/log/changes?tenant=main&limit=1")).items;
  await open(`main/~traffic?to=db&at=${lastSeq}`);
  await hasRows("Flows", 3);
  assert.equal(await button("Suggest rules…").count(), 0);
});

step("the role member learns that its machine is recorded, and requests no records", async () => {
  await api("PATCH", "/tenants/main/users/carla.diaz", { role: "member" });
  const other = await (await contextNew()).newPage();
  const unwanted = [];
  other.on(
    "request",
    (request) => /\/(flows|usage|suggest|logins)\b/.test(request.url()) && unwanted.push(request.url()),
  );
  await open("~my-machines", other);
  await logIn(other, "carla.diaz", PASSWORD, "main");
  await other.getByText("are recorded, including internet addresses").waitFor();

  for (const [path, heading] of [
    ["office/db", "db"],
    ["office", "office"],
    ["~access", "Access rules"],
    ["~traffic", "Your role cannot view traffic"],
    ["~logins", "Your role cannot view logins"],
  ]) {
    await open(`main/${path}`, other);
    await title(heading, other).waitFor();
    assert.equal(await other.getByText(/^(Traffic|Logins|Connections|Flow logs|Suggest rules…)$/).count(), 0, path);
  }
  assert.deepEqual(unwanted, []);
});
