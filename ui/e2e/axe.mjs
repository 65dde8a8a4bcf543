/** Accessibility checks with axe-core. */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

const AXE_SOURCE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

const DESK = { width: 1440, height: 900 };
const PHONE = { width: 390, height: 844 };

/** Each colour scheme and each size once. `make soak` checks all four combinations. */
const VARIANTS = [
  ["light", DESK],
  ["dark", PHONE],
  ...(process.env.CVLAN_SOAK
    ? [
        ["light", PHONE],
        ["dark", DESK],
      ]
    : []),
];

async function axeRun(page, options = {}) {
  if (await page.evaluate(() => !globalThis.axe)) await page.evaluate(`${AXE_SOURCE};0`);
  // Describing and transferring the elements that pass would cost more than the checks themselves.
  const run = async (each) => (await globalThis.axe.run({ ...each, resultTypes: ["violations"] })).violations;
  return page.evaluate(run, options);
}

/** Checks the page in each variant. `shot` gets a name for each picture. */
export async function axeCheck(page, name, shot) {
  for (const [colorScheme, size] of VARIANTS) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(size);
    // Colours have no contrast to measure during a transition, which starts with the next frame.
    await page.evaluate(async () => {
      await new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
      await Promise.allSettled(document.getAnimations().map((each) => each instanceof CSSTransition && each.finished));
    });
    const violations = await axeRun(page);
    await shot(`${name}-${size.width}-${colorScheme}`);
    const found = violations.map(({ id, nodes }) => `${id}: ${nodes.map(({ html }) => html.slice(0, 200)).join("\n")}`);
    assert.deepEqual(found, [], `${name}, ${colorScheme}, ${size.width} pixels`);
  }
  await page.emulateMedia({ colorScheme: "dark" });
  await page.setViewportSize(DESK);
}

/** Requires an h1, and no skipped heading level. */
export async function headingsCheck(page, name) {
  const violations = await axeRun(page, { runOnly: ["heading-order", "page-has-heading-one", "empty-heading"] });
  assert.deepEqual(
    violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`)),
    [],
    name,
  );
}
