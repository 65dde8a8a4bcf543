/** What the administrator of one tenant on one controller sees: a short menu, saved changes, and users by their names. */
import assert from "node:assert/strict";
import { axeCheck } from "./axe.mjs";
import {
  api,
  browserErrors,
  controller,
  errorsExpected,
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
  tabOpen,
  title,
  wgKey,
} from "./stage.mjs";
import { until } from "./wait.mjs";

const tenant = "/tenants/main";
const open = (path) => page.goto(`${controller.url}#/main${path}`);
const button = (name, of = page) => of.getByRole("button", { name, exact: true });
const dialog = () => page.getByRole("dialog");
const users = () => page.getByRole("region", { name: "Users", exact: true }).locator("tbody tr");
const rollback = () => page.getByRole("checkbox", { name: "Roll back" });
const policy = () => api("GET", `${tenant}/policy`);

async function entriesAre(navigation, expected) {
  const entries = page.getByRole("navigation", { name: navigation }).locator("a, [aria-haspopup]");
  const titles = async () => (await entries.allTextContents()).map((text) => text.replace(/[\d ]*$/, ""));
  await until(async () => assert.deepEqual(await titles(), expected));
}

const upload = (lines) =>
  dialog()
    .getByLabel("CSV file")
    .setInputFiles({ name: "users.csv", mimeType: "text/csv", buffer: Buffer.from(`${lines.join("\r\n")}\r\n`) });

const staff = Array.from(
  { length: 60 },
  (_, at) => `user${at + 1}@example.com;Person ${at + 1};${at < 5 ? "it" : ""};`,
);

step("the menu and the tabs show what is in use, and the rest is under More and in the search", async () => {
  await page.goto(controller.url);
  await api("POST", "/tenants", { slug: "main" });
  await api("POST", `${tenant}/cvlans`, { name: "office" });
  const items = ["db", "laptop"].map((name) => ({ cvlan: "office", name, wgPublicKey: wgKey() }));
  await api("POST", `${tenant}/nodes:bulk`, { items });
  // Without a backup, the entry Controllers has an alert.
  await api("GET", "/cluster/backup");
  await logIn(page, controller.user, controller.password);
  await menu("Access rules").click();
  await entriesAre("Pages", ["Machines", "Networks", "Access rules", "Users", "Events", "More"]);
  await entriesAre("Policy sections", ["Rules", "Map", "History", "More"]);

  await api("POST", `${tenant}/names`, { cvlan: "office", name: "wiki", to: ["db"] });
  await api("POST", `${tenant}/api-keys`, { name: "ci", role: "readonly" });
  await api("POST", `${tenant}/groups`, { name: "it" });
  await tabOpen("Tests");
  await entriesAre("Policy sections", ["Rules", "Map", "Groups", "Tests", "More"]);
  await entriesAre("Pages", ["Machines", "Networks", "DNS", "Access rules", "Users", "API keys", "Events", "More"]);
  await pageOpen("Logins");
  await entriesAre("Pages", ["Machines", "Networks", "DNS", "Access rules", "Users", "Events", "Logins", "More"]);
  await button("More").click();
  await axeCheck(page, "more-pages", shot);
  await page.keyboard.press("Escape");

  for (const [text, url] of [
    ["webhooks", /~webhooks$/],
    ["backup", /~cluster$/],
    ["services", /show=services$/],
  ]) {
    await page.keyboard.press("Control+k");
    await dialog().getByRole("combobox").fill(text);
    await dialog().getByRole("option").first().click();
    await page.waitForURL(url);
  }
});

step("a change has no rollback timer until one is chosen, and the browser remembers the choice", async () => {
  const save = async (action) => {
    await button(action, page.getByRole("form")).click();
    await page.getByRole("form").waitFor({ state: "detached" });
  };
  await open("/~access");
  await button("Disable within-cvlan").click();
  await save("Disable within-cvlan");
  assert.equal((await policy()).confirmBy, undefined);

  await button("Enable within-cvlan").click();
  await rollback().check();
  await save("Enable within-cvlan");
  const banner = page.getByRole("region", { name: "Change awaiting confirmation" });
  await banner.getByText("state disabled → enabled").waitFor();
  await button("Disable within-cvlan").click();
  await page.getByText("This edit joins the change").waitFor();
  assert(await rollback().isDisabled());
  await button("Cancel").click();
  await button("Confirm", banner).click();
  await banner.waitFor({ state: "detached" });

  await page.reload();
  await button("Disable within-cvlan").click();
  assert(await rollback().isChecked());
  await rollback().uncheck();
  await button("Cancel").click();
});

step("the timer is preselected if the change could cut off this browser", async () => {
  const { id } = await api("GET", `${tenant}/nodes/db`);
  const route = { id, prefix: `${new URL(controller.url).hostname}/32`, viaId: id, via: "db", state: "active" };
  await page.route(
    (url) => url.pathname.endsWith("/routes"),
    (request) => request.fulfill({ json: { items: [route] } }),
  );
  await page.reload();
  await button("Disable within-cvlan").click();
  await page.getByText("could cut off your connection").waitFor();
  assert(await rollback().isChecked());
  await axeCheck(page, "rollback-preselected", shot);
  await button("Cancel").click();
  await page.unrouteAll({ behavior: "wait" });
});

step("a CSV file is checked, previewed and imported", async () => {
  const provider = {
    name: "corp",
    issuer: "https://127.0.0.1:1",
    clientId: "cvlan",
    clientSecret: "unused",
    webUrl: origin,
    allowsPrivateAddresses: true,
  };
  await api("POST", `${tenant}/providers`, provider);
  await api("PATCH", `${tenant}/groups/it`, { source: "corp:it" });
  await menu("Users").click();
  await button("Import CSV…").click();
  await upload(["email;suspended", "ann@example.com;soon"]);
  await dialog().getByText('line 2: suspended is "soon"').waitFor();
  await errorsExpected(/status of 400/);
  assert(await button("Preview").isDisabled());

  await upload(["E-Mail;Name;Groups;Suspended", "ann.adler@example.com;Ann Meier;it;", ...staff]);
  await dialog().getByText("Read 61 users").waitFor();
  await axeCheck(page, "users-import", shot);
  await button("Preview").click();
  await dialog().getByRole("heading", { name: "Created 61" }).waitFor();
  await axeCheck(page, "users-import-preview", shot);
  assert.deepEqual((await api("GET", `${tenant}/users`)).items ?? [], []);
  await button("Import").click();
  await dialog().waitFor({ state: "detached" });
  await until(async () => assert.equal(await users().count(), 61));
  assert.equal(await button("New user").count(), 1);
});

step("an import that disables many users needs consent", async () => {
  await button("Import CSV…").click();
  await upload(["email;name;groups;suspended", "ann.adler@example.com;Ann Meier;it;", ...staff.slice(0, 40)]);
  await button("Preview").click();
  await dialog().getByRole("heading", { name: "Disabled 20" }).waitFor();
  assert(await button("Import").isDisabled());
  await dialog().getByLabel("Disable 20 users").check();
  await button("Import").click();
  await dialog().waitFor({ state: "detached" });
});

step("the users are sorted and filtered in the URL, with the groups beside them", async () => {
  await page.getByLabel("State").selectOption("Disabled");
  await until(async () => assert.equal(await users().count(), 20));
  await button("Name").click();
  await page.waitForURL(/state=disabled&sort=-name$/);
  await page.reload();
  await users().first().getByText("Person 60").waitFor();
  await page.getByRole("link", { name: "Clear filters" }).click();
  await page.getByLabel("In group").selectOption("it");
  await until(async () => assert.equal(await users().count(), 6));
  await axeCheck(page, "users-table", shot);
  await page.getByRole("navigation", { name: "User sections" }).getByRole("link", { name: "Groups" }).click();
  await page.getByRole("region", { name: "Groups", exact: true }).getByText("6 users").waitFor();
});

step("every page shows the stored name beside the login name", async () => {
  await api("PATCH", `${tenant}/nodes/laptop`, { owner: "ann.adler" });
  const rule = (name, from) => ({ name, from: [from], to: ["node:db"], allow: ["tcp/5432"] });
  await api("PUT", `${tenant}/policy`, { rules: [rule("ann", "user:ann.adler"), rule("it", "group:it")] });
  for (const path of ["", "/office/laptop", "/~access", "/~access?show=map&by=user", "/~events"]) {
    await open(path);
    await settled();
    await page
      .getByRole("main")
      .getByText(/Ann Meier/)
      .filter({ visible: true })
      .first()
      .waitFor();
    assert.match(await page.getByRole("main").textContent(), /Ann Meier.{0,3}ann\.adler/);
  }
  await open("");
  await api("PATCH", `${tenant}/users/ann.adler`, { displayName: "Ann Vogel" });
  await live(page.getByRole("row").getByText("Ann Vogel"));
});

step("the map by user includes users without a machine", async () => {
  await open("/office/db");
  await page.getByRole("link", { name: "By user" }).click();
  await title("Access rules").waitFor();
  await page.getByRole("link", { name: "Access from user user1" }).getByText("no machine").waitFor();
  await page.setViewportSize({ width: 390, height: 844 });
  await fitsWidth("the map");
});

step("the browser logged no errors or blocked requests", () => {
  assert.deepEqual(browserErrors, []);
});
