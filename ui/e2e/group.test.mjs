/** Creating, editing and deleting groups. */
import assert from "node:assert/strict";
import {
  api,
  browserErrors,
  controller,
  errorsExpected,
  fitsWidth,
  live,
  loggedEvent,
  logIn,
  page,
  run,
  shot,
  step,
  watchEvents,
  wgKey,
} from "./stage.mjs";
import { until } from "./wait.mjs";

const slug = `groups-${run}`;
const groups = () => page.getByRole("region", { name: "Groups" });
const group = (name) => groups().getByRole("listitem").filter({ hasText: name }).first();
const dialog = (name) => page.getByRole("dialog", { name });

watchEvents();

step("a tenant with machines and users", async () => {
  await page.goto(`${controller.url}#/${slug}/~access?show=groups`);
  await api("POST", "/tenants", { slug });
  await api("POST", `/tenants/${slug}/cvlans`, { name: "prod", ipv4Cidr: "10.79.0.0/24" });
  const items = ["db", "web", "printer"].map((name) => ({ cvlan: "prod", name, wgPublicKey: wgKey() }));
  await api("POST", `/tenants/${slug}/nodes:bulk`, { items });
  await api("POST", `/tenants/${slug}/users`, { name: "bob", role: "member", password: "correct horse battery" });
  await logIn(page, controller.user, controller.password);
  await groups().getByText("A group is a named set of machines and users").waitFor();
});

step("a group is created from existing nodes and users", async () => {
  await page.getByRole("button", { name: "New group", exact: true }).click();
  const create = dialog(`New group in ${slug}`);
  await create.getByLabel("Name").fill("eu");
  await create.getByLabel("Description").fill("Frankfurt and Paris");
  await create.getByRole("checkbox", { name: "web" }).check();
  // By keyboard: the first match.
  await create.getByRole("searchbox", { name: "Find a user" }).fill("bo");
  await create.getByRole("checkbox", { name: "bob" }).waitFor();
  await page.keyboard.press("Enter");
  await until(async () => assert(await create.getByRole("checkbox", { name: "bob" }).isChecked()));
  await shot("group-create");
  await create.getByRole("button", { name: "Create group" }).click();
  await live(group("eu").getByText("1 machine and 1 user"));
  await live(loggedEvent("group eu created with node web and user bob"));
});

step("members are edited while another session adds one", async () => {
  await group("eu").getByRole("button", { name: "Edit group eu" }).click();
  const edit = dialog("Edit group eu");
  await edit.getByRole("checkbox", { name: "db" }).check();
  await edit.getByRole("checkbox", { name: "bob" }).uncheck();
  await api("PATCH", `/tenants/${slug}/groups/eu`, { addNodes: ["printer"] });
  await edit.getByRole("button", { name: "Save" }).click();
  await edit.waitFor({ state: "detached" });
  await live(group("eu").getByText("3 machines"));
  await live(loggedEvent("group eu gained node db, lost user bob"));
  // The browser logs the 412, after which the form retried.
  await errorsExpected(/status of 412/);
});

step("the list and a reopened form show the present members", async () => {
  await api("PATCH", `/tenants/${slug}/groups/eu`, { addUsers: ["bob"] });
  await live(group("eu").getByText("bob, db, printer, web"));
  await group("eu").getByRole("button", { name: "Edit group eu" }).click();
  const edit = dialog("Edit group eu");
  for (const name of ["bob", "db", "printer"]) await edit.getByRole("checkbox", { name, checked: true }).waitFor();
  await edit.getByRole("checkbox", { name: "bob" }).uncheck();
  await edit.getByRole("button", { name: "Save" }).click();
  await edit.waitFor({ state: "detached" });
  await live(group("eu").getByText("db, printer, web", { exact: true }));
});

step("a form does not take its revision from a list that is behind", async () => {
  const list = (url) => url.pathname.endsWith("/groups");
  await page.route(list, async (route) => {
    const response = await route.fetch();
    const { items } = await response.json();
    await route.fulfill({ response, json: { items: items.map((item) => ({ ...item, revision: "1" })) } });
  });
  await api("PATCH", `/tenants/${slug}/groups/eu`, { description: "Paris" });
  await live(group("eu").getByText("Paris", { exact: true }));
  await group("eu").getByRole("button", { name: "Edit group eu" }).click();
  const edit = dialog("Edit group eu");
  await edit.getByLabel("Description").fill("Paris and Rome");
  await edit.getByRole("button", { name: "Save" }).click();
  await edit.waitFor({ state: "detached" });
  await page.unrouteAll({ behavior: "wait" });
  assert.deepEqual(browserErrors, []);
});

step("a member of a group is a link to its machine", async () => {
  await group("eu").getByRole("button", { expanded: false }).click();
  await shot("group-members");
  await group("eu").getByRole("link", { name: "db" }).click();
  await page.getByRole("region", { name: "Machine db" }).waitFor();
  await page.goto(`${controller.url}#/${slug}/~access?show=groups`);
});

step("groups are found by name and description", async () => {
  // A short list has no search field.
  for (let number = 1; number <= 10; number += 1) {
    await api("POST", `/tenants/${slug}/groups`, { name: `us-${number}`, description: "Virginia" });
  }
  await live(group("us-10"));
  await groups().getByRole("searchbox").fill("paris");
  await group("us-10").waitFor({ state: "detached" });
  await group("eu").waitFor();
  await groups().getByRole("searchbox").fill("");
});

step("on a phone nothing scrolls sideways", async () => {
  await page.setViewportSize({ width: 390, height: 844 });
  await fitsWidth("the list");
  await page.getByRole("button", { name: "New group", exact: true }).click();
  await fitsWidth("its form");
  await shot("group-phone");
  await page.keyboard.press("Escape");
  await page.setViewportSize({ width: 1440, height: 900 });
});

step("a group is deleted, and its members stay", async () => {
  await group("eu").getByRole("button", { name: "Delete group eu" }).click();
  await dialog("Delete group eu?").getByText("Its 3 machines are not deleted").waitFor();
  await dialog("Delete group eu?").getByText("Checking what this affects").waitFor({ state: "hidden" });
  await dialog("Delete group eu?").getByRole("button", { name: "Delete group" }).click();
  await live(group("eu"), { state: "detached" });
  await live(loggedEvent("group eu deleted"));
  const { items } = await api("GET", `/tenants/${slug}/nodes`);
  assert.equal(items.length, 3);
});

step("the browser logged no errors or blocked requests", () => {
  assert.deepEqual(browserErrors, []);
});
