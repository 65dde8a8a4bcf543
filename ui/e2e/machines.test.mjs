/** The machine list: filters, keyboard navigation and bulk changes. */
import assert from "node:assert/strict";
import {
  api,
  browserErrors,
  controller,
  live,
  loggedEvent,
  logIn,
  page,
  run,
  shot,
  step,
  title,
  watchEvents,
  wgKey,
} from "./stage.mjs";
import { until } from "./wait.mjs";

const slug = `many-${run}`;
const row = (name) => page.getByRole("row").filter({ has: page.getByRole("link", { name, exact: true }) });
const field = () => page.getByRole("searchbox", { name: "Filter machines" });
const views = () => page.getByRole("navigation", { name: "Views" });
const listed = (...names) =>
  page.waitForFunction(
    (wanted) => [...document.querySelectorAll("tr a")].map((link) => link.ariaLabel).join(" ") === wanted,
    names.join(" "),
  );

watchEvents();

step("machines of two networks are in a single list", async () => {
  await page.goto(`${controller.url}#/${slug}`);
  await api("POST", "/tenants", { slug });
  for (const [name, ipv4Cidr] of Object.entries({ office: "10.81.0.0/24", prod: "10.82.0.0/24" })) {
    await api("POST", `/tenants/${slug}/cvlans`, { name, ipv4Cidr });
  }
  const machines = { "web-10": "prod shop", "web-2": "prod shop", "db-1": "prod lab", printer: "office lab" };
  const items = Object.entries(machines).map(([name, words]) => {
    const [cvlan, tag] = words.split(" ");
    return { cvlan, name, tags: [tag], wgPublicKey: wgKey() };
  });
  await api("POST", `/tenants/${slug}/nodes:bulk`, { items });
  await logIn(page, controller.user, controller.password);
  await title("Machines").waitFor();
  await row("printer").getByText("office", { exact: true }).waitFor();
  await listed("db-1", "printer", "web-2", "web-10");
  await until(async () => assert.equal(await page.title(), `Machines · ${slug} · CVLAN`));
  await shot("machines");
});

step("the filter and the sort order are in the URL", async () => {
  await page.keyboard.press("/");
  await page.keyboard.type("network prod not tag lab");
  await listed("web-2", "web-10");
  await page.waitForURL(/\?q=network\+prod\+not\+tag\+lab$/);
  await page.getByRole("button", { name: "Address" }).click();
  await page.locator("[aria-sort=ascending]").filter({ hasText: "Address" }).waitFor();
  await page.getByRole("button", { name: "Address" }).click();
  await page.waitForURL(/&sort=-address$/);
  await listed("web-2", "web-10");
  await page.reload();
  await listed("web-2", "web-10");
  await until(async () => assert.equal(await field().inputValue(), "network prod not tag lab"));
});

step("an incomplete filter shows a hint", async () => {
  await field().fill("tag");
  await page.getByRole("status").getByText("tag: expected a value, for example: tag db").waitFor();
  await field().fill("state asleep");
  await page.getByRole("status").getByText("“asleep” is not one of online").waitFor();
});

step("a view is saved and deleted", async () => {
  await field().fill("tag shop");
  await page.waitForURL(/\?q=tag\+shop/);
  await page.getByRole("button", { name: "Save view" }).click();
  await page.getByRole("dialog", { name: "Save view" }).getByLabel("Name").fill("Shops");
  await page.keyboard.press("Enter");
  await views().getByRole("link", { name: "Shops 2" }).waitFor();
  await views().getByRole("link", { name: "All 4" }).click();
  await row("printer").waitFor();
  await views().getByRole("link", { name: "Shops 2" }).click();
  await row("printer").waitFor({ state: "detached" });
  await until(async () => assert.equal(await field().inputValue(), "tag shop"));
  await shot("machines-view");
  await views().getByRole("button", { name: "Delete view Shops" }).click();
  await views().getByRole("link", { name: "Shops 2" }).waitFor({ state: "detached" });
  await views().getByRole("link", { name: "All 4" }).click();
  await row("printer").waitFor();
});

step("machines are selected by keyboard and tagged in bulk", async () => {
  await page.keyboard.press("/");
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("x");
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("x");
  const selected = page.getByRole("region", { name: "Selected machines" });
  await selected.getByText("2 selected").waitFor();
  await shot("machines-selected");
  await selected.getByRole("button", { name: "Tags" }).click();
  const tags = page.getByRole("dialog", { name: "Tags of 2 machines" });
  await tags.getByText("db-1, printer").waitFor();
  await tags.getByLabel("Add tags").fill("eu");
  await tags.getByLabel("Remove tags").fill("lab");
  await page.keyboard.press("Enter");
  await tags.waitFor({ state: "detached" });
  for (const name of ["db-1", "printer"]) {
    await live(row(name).getByText("eu", { exact: true }));
    await live(loggedEvent(`${name} is tagged eu`));
  }
  await selected.waitFor({ state: "detached" });
});

step("Enter opens a machine, and Escape returns to the list", async () => {
  await row("web-2").getByRole("link").focus();
  await page.keyboard.press("Enter");
  await title("web-2").waitFor();
  await page.waitForURL(new RegExp(`#/${slug}/prod/web-2$`));
  await page.keyboard.press("Escape");
  await title("Machines").waitFor();
});

step("Escape clears the selection, and a bulk deletion requires the count", async () => {
  const selected = page.getByRole("region", { name: "Selected machines" });
  const all = page.getByRole("checkbox", { name: "Select all 4" });
  await all.check();
  await page.keyboard.press("Escape");
  await selected.waitFor({ state: "detached" });
  await all.check();
  await row("web-2").getByRole("link").focus();
  await page.keyboard.press("Delete");
  const remove = page.getByRole("dialog", { name: "Delete 4 machines?" });
  const action = remove.getByRole("button", { name: "Delete", exact: true });
  await until(async () => assert(await action.isDisabled()));
  await remove.getByLabel("Type 4 to confirm").fill("4");
  await remove.getByText("Checking what this affects").waitFor({ state: "hidden" });
  await action.click();
  await page.getByText(`No machines in ${slug} yet`).waitFor();
});

step("group members are added in batches", async () => {
  await api("POST", `/tenants/${slug}/cvlans`, { name: "wide", ipv4Cidr: "10.84.0.0/16" });
  await api("POST", `/tenants/${slug}/groups`, { name: "everything" });
  for (const [first, total] of [
    [0, 1_000],
    [1_000, 1],
  ]) {
    const items = Array.from({ length: total }, (_, at) => ({
      cvlan: "wide",
      name: `m-${first + at}`,
      wgPublicKey: wgKey(),
    }));
    await api("POST", `/tenants/${slug}/nodes:bulk`, { items });
  }
  await page.getByRole("checkbox", { name: "Select all 1,001" }).check();
  await page.getByRole("region", { name: "Selected machines" }).getByRole("button", { name: "Group" }).click();
  const add = page.getByRole("dialog", { name: "Add 1,001 machines to a group" });
  await add.getByLabel("Group").selectOption("everything");
  await add.getByRole("button", { name: "Add to group" }).click();
  await add.waitFor({ state: "detached" });
  const { items } = await api("GET", `/tenants/${slug}/groups`);
  assert.deepEqual(
    items.map(({ name, nodes }) => [name, nodes]),
    [["everything", 1_001]],
  );
});

step("the browser logged no errors or blocked requests", () => {
  assert.deepEqual(browserErrors, []);
});
