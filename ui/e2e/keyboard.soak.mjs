/** Keyboard navigation: every tab stop has a focus ring, and dialogs restore the focus. */
import assert from "node:assert/strict";
import { api, browserErrors, controller, live, logIn, page, run, settled, shot, step, title, wgKey } from "./stage.mjs";

const slug = `keys-${run}`;
const PAGES = [
  "",
  "/prod",
  "/prod/db",
  "/~networks",
  "/~access",
  "/~access?show=groups",
  "/~rollouts",
  "/~users",
  "/~users?show=groups",
  "/~users?show=cluster-wide",
  "/~api-keys",
  "/~events",
];
const STOPS_MAX = 150;

/** Loads a page from scratch, so that nothing has the focus. */
async function open(path) {
  await page.goto("about:blank");
  await page.goto(`${controller.url}#/${path}`);
  await page.getByRole("banner").getByText("Live", { exact: true }).waitFor();
  await settled();
}

/** Returns the name of the focused element, and whether it has a focus ring. */
const focused = () =>
  page.evaluate(() => {
    const at = document.activeElement;
    if (!at || at === document.body) return undefined;
    const isFirst = !at.dataset.seen;
    at.dataset.seen = "yes";
    // Wrapped inputs and styled radio buttons have the ring on their parent.
    const ringed = [at, at.parentElement, ...at.querySelectorAll("*")].map((each) => getComputedStyle(each));
    const hasRing = ringed.some(({ outlineStyle, outlineWidth }) => outlineStyle !== "none" && outlineWidth !== "0px");
    return { name: (at.ariaLabel ?? at.textContent ?? "").trim().slice(0, 60), isFirst, hasRing };
  });

/** Waits until the element of this name has the focus. */
const hasFocus = (name) =>
  page
    .waitForFunction((wanted) => document.activeElement?.ariaLabel === wanted, name)
    .catch(async () => assert.fail(`the focus is on ${JSON.stringify(await focused())}, and not on ${name}`));

step("a network with machines", async () => {
  await page.goto(`${controller.url}#/${slug}`);
  await api("POST", "/tenants", { slug });
  await api("POST", `/tenants/${slug}/cvlans`, { name: "prod", ipv4Cidr: "10.94.0.0/24" });
  const items = ["ci", "db", "nas", "web"].map((name) => ({ cvlan: "prod", name, wgPublicKey: wgKey() }));
  await api("POST", `/tenants/${slug}/nodes:bulk`, { items });
  await api("POST", `/tenants/${slug}/tokens`, { cvlan: "prod", maxUses: 1, expiresInSeconds: 600 });
  await api("POST", `/tenants/${slug}/groups`, { name: "ops" });
  await logIn(page, controller.user, controller.password);
  await title("Machines").waitFor();
});

step("the Tab key reaches everything, and each stop has a ring", async () => {
  for (const path of PAGES) {
    await open(slug + path);
    const hidden = [];
    for (let stops = 0; ; stops += 1) {
      assert(stops < STOPS_MAX, `${path}: Tab leads round and round`);
      await page.keyboard.press("Tab");
      const at = await focused();
      if (!at?.isFirst) break;
      if (!at.hasRing) hidden.push(at.name);
    }
    // Rows are reached with the arrow keys.
    const missed = await page.evaluate(() =>
      [...document.querySelectorAll("a[href], button, input, select")]
        .filter((each) => !each.dataset.seen && each.tabIndex >= 0 && !each.disabled && each.checkVisibility())
        .filter((each) => each.type !== "radio")
        .map((each) => each.ariaLabel ?? each.textContent),
    );
    assert.deepEqual({ path, hidden, missed }, { path, hidden: [], missed: [] });
  }
});

step("each dialog takes the focus, and Escape gives it back", async () => {
  let dialogs = 0;
  for (const path of PAGES) {
    await open(slug + path);
    const buttons = page.locator("main button:enabled:visible:not(th *, [aria-expanded])");
    for (const button of await buttons.all()) {
      const name = ((await button.getAttribute("aria-label")) ?? (await button.textContent())).trim();
      // These open an inline form or nothing. Column headers only sort, and list items expand.
      if (/^(Copy|Event JSON|Save as CSV|Show more|Load older|New rule$|(Edit|Delete|Disable) within)/.test(name))
        continue;
      await button.focus();
      await page.keyboard.press("Enter");
      const dialog = page.locator("dialog:modal");
      await dialog.waitFor().catch(() => assert.fail(`${path}: ${name} opens no dialog`));
      dialogs += 1;
      const isInside = () => document.querySelector("dialog:modal")?.contains(document.activeElement);
      await page.waitForFunction(isInside).catch(() => assert.fail(`${path}: ${name}: the dialog has no focus`));
      await page.keyboard.press("Escape");
      await dialog.waitFor({ state: "detached" });
      const isBack = (element) => element === document.activeElement;
      await page
        .waitForFunction(isBack, await button.elementHandle())
        .catch(async () => assert.fail(`${path}: ${name}: the focus is on ${JSON.stringify(await focused())}`));
    }
  }
  assert(dialogs > 15, `only ${dialogs} dialogs were opened`);
});

step("closing an inline rule form returns the focus to its button", async () => {
  await open(`${slug}/~access`);
  for (const name of ["Disable within-cvlan", "Edit within-cvlan"]) {
    await page.getByRole("button", { name }).focus();
    await page.keyboard.press("Enter");
    const form = page.getByRole("form");
    await form.waitFor();
    await page.keyboard.press("Escape");
    await form.waitFor({ state: "detached" });
    await hasFocus(name);
  }
  await shot("keyboard-rule");
});

step("the focus returns to a machine's row, or to the next row after a deletion", async () => {
  await open(slug);
  await page.keyboard.press("ArrowDown");
  await hasFocus("ci");
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("ArrowDown");
  await hasFocus("nas");
  await page.keyboard.press("Enter");
  await title("nas").waitFor();
  await page.keyboard.press("Escape");
  await title("Machines").waitFor();
  await hasFocus("nas");
  await page.keyboard.press("Delete");
  await page.getByRole("dialog", { name: "Delete nas?" }).waitFor();
  await page.keyboard.press("Enter");
  await live(page.getByRole("link", { name: "nas", exact: true }), { state: "detached" });
  await hasFocus("web");
  await shot("keyboard-row");
});

step("the browser logged no errors or blocked requests", () => {
  assert.deepEqual(browserErrors, []);
});
