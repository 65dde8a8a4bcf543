/** The access map: its lines and their rules, the keyboard, a draft, the past, and a large policy. */
import assert from "node:assert/strict";
import { axeCheck } from "./axe.mjs";
import { companyCreate, departmentsCreate, PASSWORD } from "./company.mjs";
import {
  api,
  browserErrors,
  contextNew,
  controller,
  fitsWidth,
  live,
  logIn,
  page,
  settled,
  shot,
  step,
  wgKey,
} from "./stage.mjs";
import { until } from "./wait.mjs";

const tenant = "/tenants/main";
const open = (query = "", of = page) => of.goto(`${controller.url}#/main/~access?show=map${query}`);
const button = (name, of = page) => of.getByRole("button", { name, exact: true });
const selected = () => page.getByRole("region", { name: "Selected line" });
const lines = () => page.getByRole("group", { name: "Access map" }).getByRole("button").locator("title");
const hasLines = (expected) => until(async () => assert.deepEqual((await lines().allTextContents()).sort(), expected));

const FILES = "Allowed in part: group staff to tag storage on tcp/445";
const DATABASE = "Allowed: tag web to tag db on tcp/5432";

async function checkPage(name) {
  await settled();
  await axeCheck(page, name, async (picture) => {
    await fitsWidth(picture);
    await shot(picture);
  });
}

async function filterBy(name, text) {
  const field = page.getByRole("region", { name: "Filters" }).getByLabel(name);
  await field.fill(text);
  await field.press("Enter");
}

step("the keyboard leads from a line to its rules, and back", async () => {
  await companyCreate();
  await departmentsCreate();
  await open();
  await logIn(page, controller.user, controller.password);
  await button(FILES).press("Space");
  await selected().getByText("This holds for only 3 of 4 pairs of machines.").waitFor();
  await selected().getByText("Contractors get their files by email").waitFor();
  assert.deepEqual(await selected().getByRole("link").allTextContents(), ["staff-to-files", "no-contractor-files"]);
  await checkPage("access-map");

  await page.keyboard.press("Escape");
  await selected().waitFor({ state: "detached" });
  await page.keyboard.press("Enter");
  await selected().waitFor();
  for (const key of ["Tab", "Tab", "Enter"]) await page.keyboard.press(key);
  await page.waitForURL(/~access\?rule=staff-to-files$/);
});

step("a box narrows the map, and the grouping by user shows which members have access", async () => {
  await open();
  await page.getByRole("link", { name: "Access to tag storage" }).press("Enter");
  await filterBy("Port", "445");
  await hasLines([FILES, "Denied: group contractors to tag storage on tcp/445"]);
  await page.getByRole("navigation", { name: "Show by" }).getByRole("link", { name: "User" }).click();
  await hasLines([
    "Allowed: user ann.lee to tag storage on tcp/445",
    "Allowed: user bob.okafor to tag storage on tcp/445",
    "Denied: user carla.diaz to tag storage on tcp/445",
  ]);
});

step("a role that cannot view users gets no user names", async () => {
  await api("POST", `${tenant}/users`, { name: "max", role: "member", password: PASSWORD });
  const tab = await (await contextNew()).newPage();
  const response = tab.waitForResponse((it) => it.url().includes("/policy/graph"));
  await open("&by=user", tab);
  await logIn(tab, "max", PASSWORD, "main");
  await button(DATABASE, tab).waitFor();
  assert.doesNotMatch(await (await response).text(), /ann\.lee|bob\.okafor/);
  await tab.close();
});

step("a preview marks what a draft gains and loses", async () => {
  await page.goto(`${controller.url}#/main/~access`);
  await button("Edit web-to-db").click();
  await button("Remove tag:db").click();
  await page.getByRole("form").getByLabel("Destination", { exact: true }).fill("tag:storage");
  await page.keyboard.press("Enter");
  await page.getByText("web gains access to nas").waitFor();
  await button("Show on the map").click();
  await button("Gained: tag web to tag storage on tcp/5432").waitFor();
  await button("Lost: tag web to tag db on tcp/5432").press("Enter");
  await selected().getByText("web-to-db (removed)").waitFor();
  await checkPage("access-map-draft");

  // Escape closes the line, and keeps the draft.
  await page.keyboard.press("Escape");
  await selected().waitFor({ state: "detached" });
  await button("Cancel").click();
});

step("a rule that is disabled loses its line at once, and keeps it in the past", async () => {
  await open();
  await button(DATABASE).waitFor();
  const { revision, rules } = await api("GET", `${tenant}/policy`);
  const rule = rules.find(({ name }) => name === "web-to-db");
  await api("PATCH", `${tenant}/policy`, { setRules: [{ ...rule, disabled: true }] });
  await live(button(DATABASE), { state: "detached" });

  await open(`&at=${revision}`);
  await button(DATABASE).locator("text").click();
  await selected().getByRole("link", { name: "web-to-db" }).waitFor();
  await shot("access-map-past");
});

step("200 rules for 500 machines are paged and filtered, and a cut is reported", async () => {
  const items = Array.from({ length: 500 }, (_, at) => ({
    cvlan: "fleet",
    name: `host-${at}`,
    tags: [`app-${at % 50}`],
    wgPublicKey: wgKey(),
  }));
  const rules = Array.from({ length: 200 }, (_, at) => ({
    name: `rule-${at}`,
    from: [`tag:app-${at % 13}`],
    to: [`tag:app-${at % 50}`],
    allow: [`tcp/${8000 + at}`],
  }));
  await api("POST", `${tenant}/cvlans`, { name: "fleet", ipv4Cidr: "10.80.0.0/22" });
  await api("POST", `${tenant}/nodes:bulk`, { items });
  await api("PUT", `${tenant}/policy`, { rules, routers: "separate" });
  await open();
  await page.getByText("Lines 1–20 of 200").waitFor();
  await button("Next").click();
  await page.getByText("Lines 21–40 of 200").waitFor();
  await checkPage("access-map-large");

  await filterBy("Rule", "rule-199");
  await hasLines(["Allowed: tag app-4 to tag app-49 on tcp/8199"]);
  await open("&by=node");
  await page.getByText(/leaves out up to [\d,]+ lines/).waitFor();
  await shot("access-map-cut");
  assert.deepEqual(browserErrors, []);
});

step("an unknown name in a filter is reported", async () => {
  await filterBy("Source", "group:nobody");
  await page.getByText(/group "nobody" not found/).waitFor();
});
