import { readdirSync, readFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { expect, it } from "vitest";

/** Each directory may import those before it. */
const LAYERS = ["gen", "lib", "api", "live", "kit", "features"];
const ROOT = import.meta.dirname;

const files = readdirSync(ROOT, { recursive: true, encoding: "utf8" }).filter((name) =>
  /(?<!\.test)\.tsx?$/.test(name),
);

const layer = (file: string) => LAYERS.indexOf(file.split("/")[0] ?? "");

it("dependencies between the directories point one way", () => {
  const wrong = files.flatMap((file) => {
    const text = readFileSync(join(ROOT, file), "utf8");
    const imports = [...text.matchAll(/from "(\.[^"]+)"/g)].map(([, path = ""]) =>
      relative(ROOT, join(ROOT, dirname(file), path)),
    );
    return imports.filter((used) => layer(file) >= 0 && layer(used) > layer(file)).map((used) => `${file} → ${used}`);
  });
  expect(files.length).toBeGreaterThan(50);
  expect(wrong).toEqual([]);
});
