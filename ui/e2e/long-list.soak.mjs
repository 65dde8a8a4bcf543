/** The machine list of a large tenant: its first rows appear before the others, and it renders rows on scrolling. */
import assert from "node:assert/strict";
import { api, browserErrors, controller, logIn, page, run, step, title, wgKey } from "./stage.mjs";
import { until } from "./wait.mjs";

const MACHINES = 2_000;
const AT_ONCE = 1_000;

const slug = `long-${run}`;
const link = (name) => page.getByRole("link", { name, exact: true });
const focused = (name) => link(name).and(page.locator(":focus")).waitFor();
const names = () => page.locator("[data-row]").evaluateAll((rows) => rows.map((row) => row.ariaLabel));

let releaseList;
const listReleased = new Promise((resolve) => {
  releaseList = resolve;
});

step("the first rows appear before the whole list", async () => {
  await api("POST", "/tenants", { slug });
  await api("POST", `/tenants/${slug}/cvlans`, { name: "net", ipv4Cidr: "10.80.0.0/16" });
  for (let last = MACHINES; last > 0; last -= AT_ONCE) {
    const item = (_, at) => ({ cvlan: "net", name: `m-${last - at}`, wgPublicKey: wgKey() });
    await api("POST", `/tenants/${slug}/nodes:bulk`, { items: Array.from({ length: AT_ONCE }, item) });
  }
  await page.route(
    (url) => url.pathname.endsWith("/nodes:columns") && !url.searchParams.has("limit"),
    (route) => listReleased.then(() => route.continue()),
  );
  await page.goto(`${controller.url}#/${slug}`);
  await logIn(page, controller.user, controller.password);
  await link("m-2").waitFor();
  await page.getByRole("checkbox", { name: "Select all", disabled: true }).waitFor();
});

step("a filter waits for the whole list", async () => {
  await page.getByRole("searchbox").fill("m-1");
  await page.getByRole("table").waitFor({ state: "detached" });
  await page.getByRole("searchbox").fill("");
});

step("the whole list keeps the first rows and the focus", async () => {
  await link("m-2").focus();
  const before = await names();
  releaseList();
  await page.getByText("2,000 of 2,000").waitFor();
  await until(async () => assert.deepEqual(await names(), before));
  await focused("m-2");
});

step("the list scrolls to its last row, and returns there from the machine's page", async () => {
  await page.keyboard.press("End");
  await focused("m-2000");
  await page.keyboard.press("Enter");
  await title("m-2000").waitFor();
  await page.goBack();
  await focused("m-2000");
  assert.deepEqual(browserErrors, []);
});
