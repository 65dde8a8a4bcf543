import { readFileSync } from "node:fs";
import { join } from "node:path";
import { expect, it } from "vitest";

/** The colours of app.css, as [light, dark]. */
const css = readFileSync(join(import.meta.dirname, "app.css"), "utf8");
const pairs = [...css.matchAll(/--color-([a-z-]+): light-dark\((#[0-9a-f]{6}), (#[0-9a-f]{6})\)/g)];
const colours = new Map(pairs.map(([, name = "", light = "", dark = ""]) => [name, [light, dark] as const]));

/** Relative luminance (WCAG 2.2). */
function luminance(colour: string): number {
  const [red = 0, green = 0, blue = 0] = [1, 3, 5].map((at) => {
    const part = Number.parseInt(colour.slice(at, at + 2), 16) / 255;
    return part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
  });
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
}

function contrast(one: string, other: string): number {
  const [dark = 0, light = 0] = [luminance(one), luminance(other)].sort((a, b) => a - b);
  return (light + 0.05) / (dark + 0.05);
}

const SURFACES = ["panel", "ground", "wash"];

it.each([
  ...["text", "muted", "accent", "ok", "warn", "bad"].map((name): [string, number, string[]] => [name, 4.5, SURFACES]),
  ["warn", 4.5, ["warn-wash"]],
  ["bad", 4.5, ["bad-wash"]],
  ["ok", 4.5, ["ok-wash"]],
  // Borders of fields, and the dots of machines that are offline.
  ["edge", 3, ["panel", "ground"]],
  ["glow", 3, ["panel"]],
])("%s has a contrast of %s on %s, in light and dark", (name, least, surfaces) => {
  for (const surface of surfaces) {
    for (const scheme of [0, 1] as const) {
      const [front, back] = [colours.get(name)?.[scheme] ?? "", colours.get(surface)?.[scheme] ?? ""];
      expect(contrast(front, back), `${front} on ${back}`).toBeGreaterThanOrEqual(least);
    }
  }
});
