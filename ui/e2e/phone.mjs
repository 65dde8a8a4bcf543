/**
 * Simulates a phone with wireguard-go, whose only peer is the gateway on loopback. Its interface has no address or
 * route, so it does not affect this host.
 */
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { which } from "./browser.mjs";
import { until } from "./wait.mjs";

const wg = (args, input = "") => execFileSync("wg", args, { input, encoding: "utf8" }).trim();

/** Returns the missing prerequisite, or "". */
export function phoneMissing() {
  if (process.getuid() !== 0) return "a phone needs root";
  if (!existsSync("/dev/net/tun")) return "a phone needs /dev/net/tun";
  const missing = ["wg", "wireguard-go", "ip"].find((name) => !which(name));
  return missing ? `a phone needs ${missing}` : "";
}

export function phoneKey() {
  const privateKey = wg(["genkey"]);
  return { privateKey, publicKey: wg(["pubkey"], privateKey) };
}

export async function phoneStart(privateKey, gatewayKey, endpoint) {
  // Chromium aborts its requests when the network changes. It ignores a link named tun… that has no address.
  const name = `tunphone${process.pid % 1_000_000}`;
  const directory = mkdtempSync(join(tmpdir(), "cvlan-e2e-phone-"));
  const keyFile = join(directory, "key");
  writeFileSync(keyFile, privateKey, { mode: 0o600 });
  const child = spawn("wireguard-go", ["-f", name], { stdio: "ignore" });
  const stop = async () => {
    child.kill("SIGTERM");
    if (child.exitCode === null && child.signalCode === null) await once(child, "exit");
    rmSync(directory, { recursive: true, force: true });
  };
  try {
    await until(() => assert(existsSync(`/var/run/wireguard/${name}.sock`), "wireguard-go did not start"));
  } catch (error) {
    await stop();
    throw error;
  }
  const peer = ["peer", gatewayKey, "endpoint", endpoint, "persistent-keepalive", "25", "allowed-ips", "0.0.0.0/0"];
  wg(["set", name, "private-key", keyFile, ...peer]);
  if (existsSync("/proc/sys/net/ipv6")) execFileSync("ip", ["link", "set", name, "addrgenmode", "none"]);
  execFileSync("ip", ["link", "set", name, "up"]);
  return { stop };
}
