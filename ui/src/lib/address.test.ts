import { expect, it } from "vitest";
import { addressIsIn, ipv4Widened } from "./address";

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

it.each([
  ["10.64.0.0/24", "10.64.0.0/22"],
  ["10.64.7.0/24", "10.64.4.0/22"],
  ["10.64.7.248/29", "10.64.7.224/27"],
  ["100.67.0.0/16", "100.64.0.0/14"],
])("%s widens to %s", (cidr, wider) => expect(ipv4Widened(cidr)).toBe(wider));
