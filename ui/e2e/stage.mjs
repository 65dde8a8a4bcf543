/**
 * Shared by the browser tests: a controller, a browser with the web UI in it, and the steps of one scenario.
 * ui/README.md lists the environment variables. The browser accepts the controller's certificate without verifying it.
 */
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { basename, extname, join } from "node:path";
import { after, before, test } from "node:test";
import { browserStart } from "./browser.mjs";
import { controllerStart } from "./controller.mjs";
import { until, WAIT_TIMEOUT_MS } from "./wait.mjs";

const { CVLAN_DIST, CVLAN_SHOTS } = process.env;

const scenario = basename(process.argv[1]).split(".")[0];

/** Makes names unique to this run. */
export const run = Date.now().toString(36);

export let controller;
export let origin;
let browser;
export let page;
export const browserErrors = [];

const capture = (name, of) => of.screenshot({ path: join(CVLAN_SHOTS || "test-results", `${name}.png`) });

/** Takes a screenshot if CVLAN_SHOTS is set. */
export async function shot(name, of = page) {
  if (CVLAN_SHOTS) await capture(name, of);
}

/** The raw events of the whole cluster, in a separate tab that is never reloaded. */
export let eventsPage;
export const loggedEvent = (text, of = eventsPage) =>
  of.getByRole("region", { name: "Events" }).getByRole("article").filter({ hasText: text }).first();

/** Submits the login form, and does not wait for the result. */
export async function loginSubmit(of, name, password, tenant = "") {
  // With a single tenant, the page offers its identity provider first.
  const toForm = of.getByRole("button", { name: "Use a password or another tenant" });
  await toForm.or(of.getByLabel("Name")).waitFor();
  if (await toForm.isVisible()) await toForm.click();

  await of.getByLabel("Name").fill(name);
  await of.getByLabel("Password").fill(password);
  await of.getByLabel("Tenant").fill(tenant);
  await of.keyboard.press("Enter");
}

/** Logs in, and waits until the login page has closed. It has a heading and fields that later waits could match. */
export async function logIn(of, name, password, tenant) {
  await loginSubmit(of, name, password, tenant);
  await title("Log in to CVLAN", of).waitFor({ state: "detached" });
}

/** The public key of a machine that does not run. */
export const wgKey = () => Buffer.from(crypto.getRandomValues(new Uint8Array(32))).toString("base64");

export const menu = (name, of = page) =>
  of.getByRole("navigation", { name: "Pages" }).getByRole("link", { name: new RegExp(`^${name}\\b`) });

/** Follows a link of a menu, or of its "More". Links move between the two while the page loads. */
const follow = (navigation, name) =>
  until(async () => {
    const isVisible = await navigation.evaluate((element, text) => {
      const link = [...element.querySelectorAll("a")].find(({ textContent }) => textContent.startsWith(text));
      (link ?? element.querySelector("[aria-haspopup]")).click();
      return link !== undefined;
    }, name);
    if (isVisible) return;

    const more = navigation.page().getByRole("dialog", { name: /^More / });
    await more.waitFor();
    const link = more.getByRole("link", { name: new RegExp(`^${name}\\b`) });
    const isListed = (await link.count()) > 0;
    await (isListed ? link : more.getByRole("button", { name: "Close" })).click();
    await more.waitFor({ state: "detached" });
    assert(isListed, `no link to ${name}`);
  });

export const pageOpen = (name, of = page) => follow(of.getByRole("navigation", { name: "Pages" }), name);

/** Opens a tab of the Access rules page. */
export const tabOpen = (name) => follow(page.getByRole("navigation", { name: "Policy sections" }), name);

/** The titles of the pages that the menu offers, including those behind "More". */
export async function pagesOffered(of = page) {
  const navigation = of.getByRole("navigation", { name: "Pages" });
  const more = of.getByRole("dialog", { name: "More pages" });
  await menu("Machines", of).waitFor();
  const visible = await navigation.evaluate((element) => {
    element.querySelector("[aria-haspopup]").click();
    return element.textContent;
  });
  const others = await more.textContent();
  await more.getByRole("button", { name: "Close" }).click();
  return visible + others;
}

/** Waits until the browser has logged a failure that a step has provoked, and forgets it. Any other error fails. */
export async function errorsExpected(pattern) {
  await until(() => {
    assert(
      browserErrors.some((error) => pattern.test(error)),
      `the browser has not logged ${pattern}`,
    );
    // A preview may have sent the same input again, and that failure would be left for a later step.
    assertNonePending();
  });
  assert.deepEqual(
    browserErrors.splice(0).filter((error) => !pattern.test(error)),
    [],
  );
}

export const title = (name, of = page) => of.getByRole("heading", { name, level: 1, exact: true });

export async function tenantNew() {
  await page
    .getByRole("banner")
    .getByRole("button", { name: /^Tenant:/ })
    .click();
  await page.getByRole("dialog", { name: "Tenants" }).getByRole("button", { name: "New tenant" }).click();
}

/** Returns the elements that scroll horizontally. Only the view tabs may do so. */
const sideways = (of) =>
  of.evaluate(() =>
    [document.documentElement, ...document.querySelectorAll("body *")]
      .filter((element) => element.clientWidth > 0 && element.scrollWidth > element.clientWidth)
      .filter((element) => !element.matches("nav[aria-label=Views]"))
      .filter((element) => element.matches("html") || /auto|scroll/.test(getComputedStyle(element).overflowX))
      .map((element) => `${element.localName}.${element.className}`),
  );

/** Waits until nothing scrolls sideways. The page draws its diagrams again after the width has changed. */
export const fitsWidth = (what, of = page) => until(async () => assert.deepEqual(await sideways(of), [], what));

/** Runs in the browser: intervals of two seconds or more, with which the page polls, do nothing while they are held. */
function pollsMakeHoldable() {
  const original = globalThis.setInterval;
  globalThis.setInterval = (callback, ms) => original(() => (globalThis.pollsHeld && ms >= 2_000) || callback(), ms);
}

const pollsHold = (of, isHeld) => of.evaluate((value) => Object.assign(globalThis, { pollsHeld: value }) && 0, isHeld);

/** Waits for `locator` while its page does not poll. So the update has to come from the event stream or the write. */
export async function live(locator, options) {
  await pollsHold(locator.page(), true);
  await locator.waitFor(options);
  await pollsHold(locator.page(), false);
}

/** Requests of `page` that have no complete response yet, except the event stream. */
const pending = new Set();

function assertNonePending() {
  const urls = [...pending].map((request) => request.url());
  assert.deepEqual(urls, []);
}

/** Waits until the page has loaded and drawn all its data. */
export const settled = () =>
  until(async () => {
    // A response that arrives after the check of the page would change it unnoticed.
    assertNonePending();
    const isDrawn = await page.evaluate(async () => {
      await new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
      return document.querySelector("h1") !== null && document.querySelector("[aria-label=Loading]") === null;
    });
    assert(isDrawn, "the page is still loading");
    assertNonePending();
  });

/** The page has no request open meanwhile. The controller would refuse it, and the browser would log that. */
export async function logOut() {
  await pollsHold(page, true);
  await settled();
  await page.getByRole("button", { name: "Log out" }).click();
  await title("Log in to CVLAN").waitFor();
  await pollsHold(page, false);
}

/** Steps depend on each other, so after a failure the remaining steps fail immediately. */
let failed = false;
export function step(name, action) {
  test(`${scenario}: ${name}`, async () => {
    if (failed) throw new Error("an earlier step failed");
    try {
      await action();
    } catch (error) {
      failed = true;
      await capture(`failed-${scenario}`, page).catch(() => undefined);
      throw error;
    }
  });
}

function watch(target) {
  target.on("console", (message) => {
    if (!["error", "warning"].includes(message.type())) return;
    // The text of a failed request lacks its URL.
    browserErrors.push(`console: ${message.text()} ${message.location().url}`);
  });
  target.on("pageerror", (error) => browserErrors.push(`page: ${error.message}`));
  target.on("request", (request) => {
    const url = new URL(request.url());
    if (url.protocol !== "data:" && url.origin !== origin) browserErrors.push(`request to ${url.origin}`);
    if (request.isNavigationRequest()) pending.clear();
    if (!url.searchParams.has("follow")) pending.add(request);
  });
  // The browser's own message names neither the request nor the cause.
  target.on("response", async (response) => {
    if (response.status() >= 500) console.error(response.url(), await response.text().catch(String));
  });
  // A request does not finish until its body is read, and the web UI ignores the body of most writes.
  target.on("response", (response) => response.request().method() !== "GET" && pending.delete(response.request()));
  for (const event of ["requestfinished", "requestfailed"]) target.on(event, (request) => pending.delete(request));
}

const KINDS = { ".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml" };

const withoutHash = (name) => name.replace(/-[\w-]{8}\./, ".");

/** Serves the web UI from CVLAN_DIST, with the controller's headers. */
async function pageFrom(context) {
  if (!CVLAN_DIST) return;
  const policy = (await context.request.get(controller.url)).headers()["content-security-policy"];
  const files = readdirSync(CVLAN_DIST, { recursive: true });
  await context.route(
    (url) => url.origin === origin && !/^\/(api|install)\//.test(url.pathname),
    (route) => {
      const requested = new URL(route.request().url()).pathname.slice(1) || "index.html";
      // Playwright does not route the target of a redirect. That page is the controller's, and has other hashes.
      const name = files.find((file) => withoutHash(file) === withoutHash(requested)) ?? requested;
      const headers = { "content-type": `${KINDS[extname(name)]}; charset=utf-8`, "content-security-policy": policy };
      return route.fulfill({ body: readFileSync(join(CVLAN_DIST, name)), headers });
    },
  );
}

/** A browser context without a session. */
export async function contextNew(options = {}) {
  const context = await browser.newContext({
    ignoreHTTPSErrors: true,
    viewport: { width: 1440, height: 900 },
    // Each frame of an animation is drawn in software.
    reducedMotion: "reduce",
    ...options,
  });
  context.setDefaultTimeout(WAIT_TIMEOUT_MS);
  await context.addInitScript(pollsMakeHoldable);
  await pageFrom(context);
  return context;
}

let accessToken;

/** An API call in another session of the administrator. A read shows every write that was acknowledged before. */
export async function api(method, path, body, reason) {
  if (!accessToken) {
    const data = { name: controller.user, password: controller.password };
    ({ accessToken } = await (await page.request.post(`${origin}/api/v1/auth/login`, { data })).json());
  }
  const response = await page.request.fetch(`${origin}/api/v1${path}`, {
    method,
    params: method === "GET" ? { consistency: "linearizable" } : undefined,
    data: body,
    headers: { Authorization: `Bearer ${accessToken}`, ...(reason && { "Cvlan-Reason": encodeURIComponent(reason) }) },
  });
  // A policy replaces the edits that its test has made.
  const { drift } = method === "PUT" && response.status() === 409 && !body.overwrite ? await response.json() : {};
  if (drift) return api(method, path, { ...body, overwrite: drift.edits.map(({ event }) => event) }, reason);
  assert(response.ok(), `${method} ${path}: ${response.status()} ${await response.text()}`);
  return response.headers()["content-type"]?.includes("json") ? response.json() : undefined;
}

async function start() {
  controller = await controllerStart();
  origin = new URL(controller.url).origin;
  browser = await browserStart();
  page = await (await contextNew({ colorScheme: "dark" })).newPage();
  watch(page);
}

let started;
const startOnce = () => {
  started ??= start();
  return started;
};
before(startOnce);

/** Opens `eventsPage` before the first step. Only files that use `loggedEvent` need the second tab. */
export function watchEvents() {
  before(async () => {
    await startOnce();
    // Tabs of one context share their session.
    eventsPage = await (await contextNew({ colorScheme: "dark" })).newPage();
    eventsPage.on("pageerror", (error) => browserErrors.push(`page of the changes: ${error.message}`));
    await eventsPage.goto(`${controller.url}#/~events?show=raw`);
    await logIn(eventsPage, controller.user, controller.password);
    await eventsPage.getByRole("region", { name: "Events" }).waitFor();
  });
}

after(async () => {
  // A mock may still be reading the controller's response.
  await page?.unrouteAll({ behavior: "ignoreErrors" });
  await browser?.close();
  await controller?.stop();
});
