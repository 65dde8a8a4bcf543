/** The operating system of this browser, whose steps come first. */

export type System = "Windows" | "macOS" | "iOS" | "Android" | "Linux";

/** Android also names Linux, and iOS also names Mac OS X. */
const USER_AGENTS: readonly [RegExp, System][] = [
  [/Android/, "Android"],
  [/iPhone|iPad/, "iOS"],
  [/Mac/, "macOS"],
  [/Linux/, "Linux"],
];

export function ownSystem(): System {
  const system = USER_AGENTS.find(([pattern]) => pattern.test(navigator.userAgent))?.[1] ?? "Windows";
  // Safari on an iPad reports a Mac.
  return system === "macOS" && navigator.maxTouchPoints > 1 ? "iOS" : system;
}

export const isPhoneSystem = (system: System) => system === "iOS" || system === "Android";
