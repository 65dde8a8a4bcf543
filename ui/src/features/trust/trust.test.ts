import { expect, it } from "vitest";
import { REFUSAL } from "../../gen/api";
import { refusalsOf } from "../token/model";
import { claimsParse } from "./model";

it("a claim's value may contain spaces and equals signs", () => {
  expect(claimsParse("ref = refs/heads/main\r\n\nsub=a=b c")).toEqual({ ref: "refs/heads/main", sub: "a=b c" });
});

it.each(["a=1\nb", "a=1\nb=", "=1", "a=1\na=2"])("%j is refused, because dropping a line widens the trust", (text) => {
  expect(() => claimsParse(text)).toThrow(expect.objectContaining({ code: "trust_invalid" }));
});

it("a refused token exchange is not a refused machine", () => {
  const machine = { ...REFUSAL, hostname: "web" };
  expect(refusalsOf([{ ...REFUSAL, trust: "deploy" }, machine])).toEqual([machine]);
});
