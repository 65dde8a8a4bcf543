/** Starts headless Chromium: the program in CHROMIUM, or the first one on PATH. */
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

/** The headless shell comes first: it has no browser interface to start and draw, which saves much CPU time. */
const NAMES = ["chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"];

/** Returns the path of a program on PATH, or undefined. */
export const which = (name) =>
  (process.env.PATH ?? "")
    .split(delimiter)
    .map((directory) => join(directory, name))
    .find((path) => existsSync(path));

export function browserStart() {
  const { CHROMIUM } = process.env;
  const executablePath = CHROMIUM ? (which(CHROMIUM) ?? CHROMIUM) : NAMES.map(which).find(Boolean);
  if (!executablePath) throw new Error("chromium is not on PATH: install it, or set CHROMIUM to its path");
  return chromium.launch({ executablePath, args: ["--no-sandbox", "--disable-dev-shm-usage", "--disable-gpu"] });
}
