import { expect, it } from "vitest";
import { addressIsIn } from "./address";

it.each([
  ["10.0.0.7", "10.0.0.0/28", true],
  ["10.0.0.16", "10.0.0.0/28", false],
  ["10.0.0.7", "10.0.0.7/32", true],
  ["200.1.2.3", "0.0.0.0/0", true],
  ["fd00::7", "fd00::/64", true],
  ["fd00:0:0:1::7", "fd00::/64", false],
  ["10.0.0.7", "fd00::/64", false],
  ["", "10.0.0.0/8", false],
])("%s is in %s: %s", (address, network, isIn) => {
  expect(addressIsIn(address, network)).toBe(isIn);
});
