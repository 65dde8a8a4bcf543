import { expect, it } from "vitest";
import type { PolicyUnmatched, PolicyWarning } from "../../gen/cvlan/v1/policy";
import { warningText } from "./warning-text";

const unmatched = (selector: string, cause: string, more: Partial<PolicyUnmatched> = {}) => ({
  unmatched: [{ field: "to", selector, cause, published: [], ...more }],
});

it.each<[string, Partial<PolicyWarning>]>([
  ["It has no effect yet. No machine matches tag db.", { idle: true, ...unmatched("tag:db", "no_machine") }],
  ["It has no effect yet. No machine matches its source or its destination.", { idle: true }],
  ["No machine matches personal machines of group ops.", unmatched("group:ops+is:personal", "no_machine")],
  ["No exit node leads to the internet.", unmatched("internet", "no_exit_node")],
  [
    "No route leads to 10.1.0.0/24 of subnet lab, but it is reachable as 10.9.0.0/24.",
    unmatched("subnet:lab", "no_route", { prefix: "10.1.0.0/24", published: ["10.9.0.0/24"] }),
  ],
  ["Nothing matches tag db.", unmatched("tag:db", "a_later_cause")],
  ["the controller's sentence", {}],
])("a row warns: %s", (text, warning) => {
  expect(warningText({ detail: "the controller's sentence", idle: false, unmatched: [], ...warning })).toBe(text);
});
