/**
 * Shared by the browser tests: a controller, a browser with the web UI in it, and the steps of one scenario.
 * ui/README.md lists the environment variables. The browser accepts the controller's certificate without verifying it.
 */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { basename, extname, join } from "node:path";
import { after, before, test } from "node:test";
import { browserStart } from "./browser.mjs";
import { controllerStart } from "./controller.mjs";
import { PATIENCE, until } from "./wait.mjs";

const { CVLAN_DIST, CVLAN_SHOTS } = process.env;

/** For names that no other run has. */
export const run = Date.now().toString(36);

export let controller;
export let origin;
let browser;
export let page;
/** Everything that must not happen. */
export const complaints = [];

const capture = (name, of) => of.screenshot({ path: join(CVLAN_SHOTS || "test-results", `${name}.png`) });

/** Takes a screenshot if CVLAN_SHOTS is set. */
export async function shot(name, of = page) {
  if (CVLAN_SHOTS) await capture(name, of);
}

/** The page with the changes of the whole cluster, in a tab of its own: they have to be there without a reload. */
export let changes;
export const said = (text, of = changes) =>
  of.getByRole("region", { name: "Events" }).getByRole("article").filter({ hasText: text }).first();

/** Fills the form that is shown to people without a session. */
export async function logIn(of, name, password, tenant = "") {
  await of.getByLabel("Name").fill(name);
  await of.getByLabel("Password").fill(password);
  await of.getByLabel("Tenant").fill(tenant);
  await of.keyboard.press("Enter");
}

/** The public key of a machine that does not run. */
export const wgKey = () => Buffer.from(crypto.getRandomValues(new Uint8Array(32))).toString("base64");

/** A link of the menu. */
export const menu = (name, of = page) =>
  of.getByRole("navigation", { name: "Pages" }).getByRole("link", { name: new RegExp(`^${name}\\b`) });

/** The title of what is shown. */
export const title = (name, of = page) => of.getByRole("heading", { name, level: 1, exact: true });

/** Opens the dialog for a new tenant. */
export async function tenantNew() {
  await page
    .getByRole("banner")
    .getByRole("button", { name: /^Tenant:/ })
    .click();
  await page.getByRole("dialog", { name: "Tenants" }).getByRole("button", { name: "New tenant" }).click();
}

/** The elements that scroll sideways now. Only the names of the views may do so. */
const sideways = () =>
  page.evaluate(() =>
    [document.documentElement, ...document.querySelectorAll("body *")]
      .filter((element) => element.clientWidth > 0 && element.scrollWidth > element.clientWidth)
      .filter((element) => !element.matches("nav[aria-label=Views]"))
      .filter((element) => element.matches("html") || /auto|scroll/.test(getComputedStyle(element).overflowX))
      .map((element) => `${element.localName}.${element.className}`),
  );

/** Waits until nothing scrolls sideways. The page draws its diagrams again after the width has changed. */
export const fitsWidth = (what) => until(async () => assert.deepEqual(await sideways(), [], what));

/** Runs in the browser: intervals of two seconds or more, with which the page polls, do nothing while they are held. */
function pollsMakeHoldable() {
  const original = globalThis.setInterval;
  globalThis.setInterval = (callback, ms) => original(() => (globalThis.pollsHeld && ms >= 2_000) || callback(), ms);
}

/** Waits for `locator` while its page does not poll. So the update has to come from the event stream or the write. */
export async function live(locator, options) {
  const hold = (isHeld) =>
    locator.page().evaluate((value) => Object.assign(globalThis, { pollsHeld: value }) && 0, isHeld);
  await hold(true);
  await locator.waitFor(options);
  await hold(false);
}

/** Requests of `page` that have no complete response yet, except the event stream. */
const pending = new Set();

/** Waits until the page has loaded and drawn all its data. */
export const settled = () =>
  until(async () => {
    const isDrawn = await page.evaluate(async () => {
      await new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
      return document.querySelector("h1") !== null && document.querySelector("[aria-label=Loading]") === null;
    });
    assert(isDrawn, "the page is still loading");
    assert.deepEqual(
      [...pending].map((request) => request.url()),
      [],
    );
  });

/** One step of the story. After a failure the later steps fail at once: they need what it would have left. */
let failed = false;
export function step(name, action) {
  test(name, async () => {
    if (failed) throw new Error("an earlier step failed");
    try {
      await action();
    } catch (error) {
      failed = true;
      await capture(`failed-${basename(process.argv[1], ".test.mjs")}`, page).catch(() => undefined);
      throw error;
    }
  });
}

function watch(target) {
  target.on("console", (message) => {
    if (["error", "warning"].includes(message.type())) complaints.push(`console: ${message.text()}`);
  });
  target.on("pageerror", (error) => complaints.push(`page: ${error.message}`));
  target.on("request", (request) => {
    const url = new URL(request.url());
    if (url.protocol !== "data:" && url.origin !== origin) complaints.push(`request to ${url.origin}`);
    if (request.isNavigationRequest()) pending.clear();
    if (!url.searchParams.has("follow")) pending.add(request);
  });
  for (const event of ["requestfinished", "requestfailed"]) target.on(event, (request) => pending.delete(request));
}

const KINDS = { ".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml" };

/** The page from CVLAN_DIST, under the headers that the controller sends with its own. */
async function pageFrom(context) {
  if (!CVLAN_DIST) return;
  const policy = (await context.request.get(controller.url)).headers()["content-security-policy"];
  await context.route(
    (url) => url.origin === origin && !url.pathname.startsWith("/api/"),
    (route) => {
      const name = new URL(route.request().url()).pathname.slice(1) || "index.html";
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
  context.setDefaultTimeout(PATIENCE);
  await context.addInitScript(pollsMakeHoldable);
  await pageFrom(context);
  return context;
}

let accessToken;

/** An API call in another session of the administrator. A read shows every write that was acknowledged before. */
export async function elsewhere(method, path, body) {
  if (!accessToken) {
    const data = { name: controller.user, password: controller.password };
    ({ accessToken } = await (await page.request.post(`${origin}/api/v1/auth/login`, { data })).json());
  }
  const response = await page.request.fetch(`${origin}/api/v1${path}`, {
    method,
    params: method === "GET" ? { consistency: "linearizable" } : undefined,
    data: body,
    headers: { Authorization: `Bearer ${accessToken}` },
  });
  assert(response.ok(), `${method} ${path}: ${response.status()} ${await response.text()}`);
  return response.status() === 204 ? undefined : response.json();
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

/** Opens `changes` before the first step. Only files that use `said` pay for the second tab and its login. */
export function watchChanges() {
  before(async () => {
    await startOnce();
    // Tabs of one context share their session.
    changes = await (await contextNew({ colorScheme: "dark" })).newPage();
    changes.on("pageerror", (error) => complaints.push(`page of the changes: ${error.message}`));
    await changes.goto(`${controller.url}#/~events`);
    await logIn(changes, controller.user, controller.password);
    await changes.getByRole("region", { name: "Events" }).waitFor();
  });
}

after(async () => {
  await browser?.close();
  await controller?.stop();
});
