/** The operating system of this browser, whose steps come first. */

export type System = "Windows" | "macOS" | "iOS" | "Android" | "Linux";

/** Android also names Linux, and iOS also names Mac OS X. */
const USER_AGENTS: readonly [RegExp, System][] = [
  [/Android/, "Android"],
  [/iPhone|iPad/, "iOS"],
  [/Mac/, "macOS"],
  [/Linux/, "Linux"],
];

export const ownSystem = () => USER_AGENTS.find(([pattern]) => pattern.test(navigator.userAgent))?.[1] ?? "Windows";

export const isPhoneSystem = (system: System) => system === "iOS" || system === "Android";
