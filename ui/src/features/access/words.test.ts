import { expect, it } from "vitest";
import { reachQuestionRead } from "./question";
import { wordsOf } from "./words";

it.each([
  ["group:ops+is:personal", "personal machines of group ops"],
  ["same-user+is:personal", "personal machines of the same user"],
  ["same-cvlan+tag:db+user:ann", "machines of user ann with tag db in the same network"],
  ["group:a+group:b", "machines of group a that are also in group b"],
  ["tag:a+tag:b", "machines with tag a that also have tag b"],
  ["subnet:global+internet", "the internet within subnet global"],
  ["10.0.0.0/24+tag:db", "machines with tag db within 10.0.0.0/24"],
  ["any+tag:db", "tag db"],
])("%s does not read as a union", (selector, text) => expect(wordsOf(selector)).toBe(text));

it.each([
  ["Who can reach DB?", { direction: "to", end: "db", port: "" }],
  ["what can ann reach on tcp/22", { direction: "from", end: "ann", port: "tcp/22" }],
  ["who can reach", undefined],
])("%s", (text, question) => expect(reachQuestionRead(text)).toEqual(question));
