import { expect, it } from "vitest";
import type { PolicyMachines } from "../../gen/cvlan/v1/policy";
import { mayCutOff, type Network } from "./own-connection";

const NETWORK: Network = {
  cvlans: [{ id: "c", name: "office" }],
  nodes: [
    { id: "1", name: "ctl", cvlanId: "c", ipv4: "100.64.0.1", ipv6: "fd00::1", tags: ["infra"] },
    { id: "2", name: "router", cvlanId: "c", ipv4: "100.64.0.2", ipv6: "", tags: [] },
  ],
  routes: [
    { prefix: "192.168.7.0/24", viaId: "2" },
    { prefix: "0.0.0.0/0", viaId: "2" },
  ],
  records: [
    { name: "*.vpn.example.net", nodeIds: ["1"], addresses: [] },
    { name: "lan.example.net", nodeIds: [], addresses: ["192.168.7.9"] },
  ],
  domains: [{ name: "corp.example" }, { name: "." }],
};

const machines = (...names: string[]): PolicyMachines => ({ count: names.length, names, selectors: [] });
const many = (tag: string): PolicyMachines => ({ count: 9, names: ["a"], selectors: [`tag:${tag}`] });
const external = (name: string): PolicyMachines => ({ ...machines(name), external: true });

it.each([
  ["ctl.example.net:8443", machines("ctl"), "all", false],
  ["203.0.113.9", machines("ctl", "router"), "all", false],
  ["100.64.0.1:8443", machines("ctl"), "all", true],
  ["100.64.0.1:8443", machines("router"), "all", false],
  ["[fd00::1]:8443", machines("ctl.office"), "tcp/22, tcp/8000-9000", true],
  ["ctl.office.internal:8443", machines("ctl"), "tcp/443, udp/8443", false],
  ["ctl.office.internal", machines("ctl"), "tcp/443", true],
  ["ctl", machines("ctl"), "all but tcp/22", true],
  ["ctl", machines("ctl"), "all but tcp", false],
  ["ui.vpn.example.net", many("infra"), "tcp", true],
  ["ui.vpn.example.net", many("db"), "tcp", false],
  ["192.168.7.9", machines("router"), "all", true],
  ["192.168.7.9", external("192.168.7.0/28"), "all", true],
  ["lan.example.net", external("192.168.7.16/28"), "all", false],
  ["lan.example.net", external("internet"), "all", false],
  ["ctl.corp.example", external("192.168.7.16/28"), "all", true],
])("%s with a loss to %j on %s: %s", (host, to, ports, expected) => {
  expect(mayCutOff(new URL(`https://${host}`), [{ to, ports }], NETWORK)).toBe(expected);
});

it.each([
  ["ctl.office.internal", true],
  ["ctl.example.net", false],
])("a full list of losses may omit the one that cuts off %s: %s", (host, expected) => {
  const losses = Array.from({ length: 100 }, () => ({ to: machines("db"), ports: "udp/53" }));
  expect(mayCutOff(new URL(`https://${host}`), losses, NETWORK)).toBe(expected);
});
