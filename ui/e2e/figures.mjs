/**
 * Web UI benchmarks for `make bench ONLY=page`: medians of five rounds in headless Chromium, which shares the CPUs with
 * the controller. MACHINES sets the number of machines (100000).
 */
import { browserStart } from "./browser.mjs";
import { controllerStart } from "./controller.mjs";

const { MACHINES = "100000" } = process.env;
const ROUNDS = 5;
/** Machines per request. */
const AT_ONCE = 1_000;
const TAGS = ["db", "web", "eu", "lab", "shop"];
const FILTERS = ["m-1", "tag db", "not tag lab", "m-2z", "off"];

const controller = await controllerStart();
const browser = await browserStart();
const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport: { width: 1440, height: 900 } });
const page = await context.newPage();
page.setDefaultTimeout(60_000);

let token = "";
async function api(method, path, data) {
  const url = `${new URL(controller.url).origin}/api/v1${path}`;
  const headers = { Authorization: `Bearer ${token}`, "Accept-Encoding": "gzip" };
  const response = await context.request.fetch(url, { method, data, headers, timeout: 60_000 });
  if (!response.ok()) throw new Error(`${method} ${path}: ${response.status()} ${await response.text()}`);
  return response;
}

/** A tenant with many machines, and one without any. */
async function machinesMake() {
  const reply = await api("POST", "/auth/login", { name: controller.user, password: controller.password, tenant: "" });
  token = (await reply.json()).accessToken;
  for (const slug of ["few", "many"]) {
    await api("POST", "/tenants", { slug });
    await api("POST", `/tenants/${slug}/cvlans`, { name: "net", ipv4Cidr: "10.64.0.0/14" });
  }
  for (let first = 0; first < Number(MACHINES); first += AT_ONCE) {
    const items = Array.from({ length: Math.min(AT_ONCE, Number(MACHINES) - first) }, (_, at) => ({
      ...{ cvlan: "net", name: `m-${(first + at).toString(36)}`, tags: [TAGS[at % TAGS.length]] },
      wgPublicKey: Buffer.from(crypto.getRandomValues(new Uint8Array(32))).toString("base64"),
    }));
    await api("POST", "/tenants/many/nodes:bulk", { items });
  }
}

/** Milliseconds until the first frame with rows, and until the list has all machines. */
const rowsAfter = (hash) =>
  page.evaluate(async (next) => {
    const begin = performance.now();
    location.hash = next;
    const shown = async (selector) => {
      while (!document.querySelector(selector)) await new Promise(requestAnimationFrame);
      return performance.now() - begin;
    };
    return { first: await shown("[data-row]"), all: await shown("table[aria-busy=false]") };
  }, hash);

/** Milliseconds from the input until the rows change. */
const filtered = (text) =>
  page.evaluate(async (words) => {
    const field = document.querySelector("input[type=search]");
    const shown = () => document.querySelector("table").getAttribute("aria-rowcount");
    const [before, begin] = [shown(), performance.now()];
    Object.getOwnPropertyDescriptor(HTMLInputElement.prototype, "value").set.call(field, words);
    field.dispatchEvent(new Event("input", { bubbles: true }));
    while (shown() === before) await new Promise(requestAnimationFrame);
    return performance.now() - begin;
  }, text);

/** Milliseconds from the click on a column header until the order changes. */
const sorted = (column) =>
  page.evaluate(async (name) => {
    const order = () =>
      document.querySelector("th[aria-sort]").textContent + document.querySelector("th[aria-sort]").ariaSort;
    const [before, begin] = [order(), performance.now()];
    [...document.querySelectorAll("th button")].find((button) => button.textContent === name).click();
    while (order() === before) await new Promise(requestAnimationFrame);
    return performance.now() - begin;
  }, column);

/** Milliseconds from another session's request until its tag is visible. */
async function changed(round) {
  const [tag, begin] = [`new-${round}`, performance.now()];
  const seen = page.getByText(tag, { exact: true }).waitFor();
  await api("PATCH", "/tenants/many/nodes/m-0", { tags: [tag] });
  await seen;
  return performance.now() - begin;
}

async function figure(name, measure) {
  const values = [];
  for (let round = 0; round < ROUNDS; round += 1) values.push(await measure(round));
  const [middle] = values.toSorted((a, b) => a - b).slice(Math.floor(ROUNDS / 2));
  const most = Math.max(...values).toFixed(0);
  console.log(`CVLAN_BENCH name=${name} value=${middle.toFixed(0)} unit=ms max=${most} machines=${MACHINES}`);
}

try {
  await machinesMake();
  await page.goto(`${controller.url}#/few`);
  await page.getByLabel("Name").fill(controller.user);
  await page.getByLabel("Password").fill(controller.password);
  await page.keyboard.press("Enter");
  const first = page.getByText("No machines in net yet");
  await first.waitFor();
  const loads = [];
  await figure("page_first_rows", async () => {
    await page.goto(`${controller.url}#/few`);
    await page.reload();
    await first.waitFor();
    loads.push(await rowsAfter("#/many"));
    return loads.at(-1).first;
  });
  await figure("page_all_rows", (round) => loads[round].all);
  const [sent, unpacked] = await page.evaluate(() => {
    const list = performance.getEntriesByType("resource").findLast(({ name }) => name.endsWith("/nodes:columns"));
    return [list.encodedBodySize, list.decodedBodySize].map((bytes) => (bytes / 1e6).toFixed(2));
  });
  console.log(`CVLAN_BENCH name=page_list_size value=${sent} unit=MB unpacked=${unpacked}`);
  await figure("page_rows_again", async () => {
    await page.evaluate(() => {
      location.hash = "#/many/~networks";
    });
    await page.locator("[data-row]").first().waitFor({ state: "detached" });
    return (await rowsAfter("#/many")).first;
  });
  await figure("page_filter", (round) => filtered(FILTERS[round]));
  await filtered("");
  await figure("page_sort", (round) => sorted(["Address", "Machine", "State", "Address", "Machine"][round]));
  await figure("page_change", changed);
} finally {
  await browser.close();
  await controller.stop();
}
