/** The connectivity check on a machine's page. */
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
  page,
  run,
  settled,
  shot,
  step,
  title,
  wgKey,
} from "./stage.mjs";
import { until } from "./wait.mjs";

const slug = `chain-${run}`;
const question = () => page.getByRole("region", { name: "Connectivity check" });
const other = () => question().getByRole("combobox", { name: "Other machine" });
const chain = (from, to) => question().getByRole("list", { name: `From ${from} to ${to}` });
const link = (of, name) => of.getByRole("listitem").filter({ hasText: new RegExp(`^${name}`) });

/** Loads a machine's page from scratch. */
async function open(machine, query = "") {
  await page.goto("about:blank");
  await page.goto(`${controller.url}#/${slug}/prod/${machine}${query}`);
  await title(machine).waitFor();
  await settled();
}

/** Presses Tab until the focus is on an element with this name. */
async function tabTo(name) {
  for (let stops = 0; stops < 40; stops += 1) {
    await page.keyboard.press("Tab");
    const at = await page.evaluate(() => document.activeElement?.ariaLabel ?? document.activeElement?.textContent);
    if (at === name) return;
  }
  assert.fail(`no stop of the Tab key is ${name}`);
}

step("the check shows the failing link after one click", async () => {
  await page.goto(`${controller.url}#/${slug}`);
  await api("POST", "/tenants", { slug });
  await api("POST", `/tenants/${slug}/cvlans`, { name: "prod", ipv4Cidr: "10.84.0.0/24" });
  const items = ["ci", "db", "db-2"].map((name) => ({ cvlan: "prod", name, wgPublicKey: wgKey() }));
  await api("POST", `/tenants/${slug}/nodes:bulk`, { items });
  const closed = { name: "db-closed", deny: ["tcp/5432"], from: ["node:ci"], to: ["node:db"] };
  await api("PATCH", `/tenants/${slug}/policy`, { setRules: [closed] });
  await logIn(page, controller.user, controller.password);
  await title("Machines").waitFor();
  await open("db", "?port=tcp/5432");
  await page.evaluate(() => {
    globalThis.clicks = 0;
    addEventListener("click", () => (globalThis.clicks += 1), true);
  });
  await other().click();
  await page.keyboard.type("ci");
  await page.keyboard.press("Enter");
  await question().getByText("No. ci cannot reach db on tcp/5432.").waitFor();
  const rules = link(chain("ci", "db"), "Rules");
  await rules.getByText("Failed").waitFor();
  await rules.getByText("blocked by rule db-closed").waitFor();
  await rules.getByText("add an exception to it").waitFor();
  await link(chain("ci", "db"), "Application").getByText("Unknown").waitFor();
  assert.equal(await page.evaluate(() => globalThis.clicks), 1);
  await axeCheck(page, "chain", shot);
});

step("the diagram is vertical on a phone and horizontal on a desktop", async () => {
  const places = async () => {
    const boxes = await Promise.all(
      (await chain("ci", "db").getByRole("listitem").all()).map((each) => each.boundingBox()),
    );
    return boxes.map(({ x, y }) => ({ x: Math.round(x), y: Math.round(y) }));
  };
  const rises = (values) => values.every((value, at) => at === 0 || value > values[at - 1]);
  await until(async () => {
    const wide = await places();
    assert.equal(wide.length, 5);
    assert(rises(wide.map(({ x }) => x)) && new Set(wide.map(({ y }) => y)).size === 1, JSON.stringify(wide));
  });
  await page.setViewportSize({ width: 390, height: 844 });
  await until(async () => {
    const narrow = await places();
    assert(rises(narrow.map(({ y }) => y)) && new Set(narrow.map(({ x }) => x)).size === 1, JSON.stringify(narrow));
  });
  await fitsWidth();
  await page.setViewportSize({ width: 1440, height: 900 });
});

step("swapping the direction updates the URL", async () => {
  await question().getByRole("button", { name: "Swap direction" }).click();
  await link(chain("db", "ci"), "Rules").getByText("allowed by rule within-cvlan").waitFor();
  await page.waitForURL(/\/prod\/db\?to=ci&port=tcp%2F5432$/);
  await page.reload();
  await link(chain("db", "ci"), "Rules").getByText("OK").waitFor();
  await until(async () => assert.equal(await other().inputValue(), "ci"));
});

step("the check updates live", async () => {
  await open("db", "?from=ci&port=tcp/5432");
  await link(chain("ci", "db"), "Rules").getByText("Failed").waitFor();
  await api("PATCH", `/tenants/${slug}/policy`, { removeRules: ["db-closed"] });
  await live(link(chain("ci", "db"), "Rules").getByText("OK"));
  await api("PATCH", `/tenants/${slug}/nodes/db`, { status: "disabled" });
  const receiver = link(chain("ci", "db"), "db");
  await live(receiver.getByText("db is disabled"));
  await receiver.getByRole("button", { name: "Copy cvlanctl node enable db" }).waitFor();
  await axeCheck(page, "chain-disabled", shot);
});

step("everything works with the keyboard alone", async () => {
  await open("db-2");
  await tabTo("Other machine");
  await page.keyboard.press("ArrowDown");
  // The first option is preselected.
  await question().getByRole("option", { name: "ci" }).and(page.locator("[aria-selected=true]")).waitFor();
  await page.keyboard.press("ArrowDown");
  await question().getByRole("option", { name: "db" }).and(page.locator("[aria-selected=true]")).waitFor();
  await axeCheck(page, "chain-field", shot);
  await page.keyboard.press("Enter");
  await chain("db", "db-2").waitFor();
  await page.keyboard.press("Tab");
  await page.keyboard.type("5432/tcp");
  await question().getByRole("alert").getByText("use tcp/5432").waitFor();
  await page.keyboard.press("Control+a");
  await page.keyboard.type("tcp/5432");
  await question().getByText("No. db cannot reach db-2 on tcp/5432.").waitFor();
  await tabTo("Swap direction");
  await page.keyboard.press("Enter");
  await question().getByText("No. db-2 cannot reach db on tcp/5432.").waitFor();
  // The browser logs the rejected port.
  await errorsExpected(/status of 400/);
});

step("an exact name match ranks first", async () => {
  await open("ci");
  await other().click();
  await page.keyboard.type("db");
  await page.keyboard.press("Enter");
  await chain("db", "ci").waitFor();
});

step("the search dialog links to the check", async () => {
  await page.keyboard.press("Control+k");
  const goTo = page.getByRole("dialog", { name: "Go to" });
  await goTo.getByRole("combobox").fill("why can ci not reach db on tcp/22?");
  await goTo.getByRole("option", { name: "ci cannot reach db on tcp/22: db is disabled." }).waitFor();
  await shot("chain-asked");
  await page.keyboard.press("Enter");
  await page.waitForURL(/\/prod\/db\?from=ci&port=tcp%2F22$/);
  await link(chain("ci", "db"), "db").getByText("Failed").waitFor();
});

step("the browser logged no errors or blocked requests", () => {
  assert.deepEqual(browserErrors, []);
});
