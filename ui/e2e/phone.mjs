/**
 * Simulates a phone with wireguard-go, whose only peer is the gateway on loopback. Its interface has addresses and
 * routes only in a network namespace of its own, so it does not affect this host.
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

let started = 0;

/** Returns the missing prerequisite, or "". */
export function phoneMissing() {
  if (process.getuid() !== 0) return "a phone needs root";
  if (!existsSync("/dev/net/tun")) return "a phone needs /dev/net/tun";
  const missing = ["wg", "wireguard-go", "ip", "nsenter", "ping"].find((name) => !which(name));
  return missing ? `a phone needs ${missing}` : "";
}

export function phoneKey() {
  const privateKey = wg(["genkey"]);
  return { privateKey, publicKey: wg(["pubkey"], privateKey) };
}

/** Starts wireguard-go with a configuration in the format of wg(8). */
async function interfaceStart(config) {
  // Chromium aborts its requests when the network changes. It ignores a link named tun… that has no address.
  const name = `tunphone${process.pid % 100_000}-${started++}`;
  const directory = mkdtempSync(join(tmpdir(), "cvlan-e2e-phone-"));
  const file = join(directory, "wg.conf");
  writeFileSync(file, config, { mode: 0o600 });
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
  wg(["setconf", name, file]);
  return { name, stop };
}

/** A phone that only completes handshakes. */
export async function phoneStart(privateKey, gatewayKey, endpoint) {
  const peer = `PublicKey=${gatewayKey}\nEndpoint=${endpoint}\nPersistentKeepalive=25\nAllowedIPs=0.0.0.0/0`;
  const { name, stop } = await interfaceStart(`[Interface]\nPrivateKey=${privateKey}\n[Peer]\n${peer}\n`);
  if (existsSync("/proc/sys/net/ipv6")) execFileSync("ip", ["link", "set", name, "addrgenmode", "none"]);
  execFileSync("ip", ["link", "set", name, "up"]);
  return { stop };
}

/** A phone with the IPv4 address and routes of a WireGuard file. Its UDP socket stays on this host's loopback. */
export async function phoneImport(config) {
  const tunnel = await interfaceStart(config.replace(/^(Address|DNS|MTU) = .*$/gm, ""));
  const namespace = spawn("unshare", ["--net", "sh", "-c", "echo; exec cat"]);
  await once(namespace.stdout, "data");
  const inside = (...command) =>
    execFileSync("nsenter", ["--net", `--target=${namespace.pid}`, ...command], { stdio: "pipe" });
  const ipv4Of = (setting) => new RegExp(`^${setting} = (.*)$`, "m").exec(config)[1].match(/\d+(\.\d+){3}\/\d+/g);

  execFileSync("ip", ["link", "set", tunnel.name, "netns", String(namespace.pid)]);
  inside("ip", "address", "add", ipv4Of("Address")[0], "dev", tunnel.name);
  inside("ip", "link", "set", tunnel.name, "up");
  for (const prefix of ipv4Of("AllowedIPs")) inside("ip", "route", "replace", prefix, "dev", tunnel.name);
  return {
    /** Throws without a reply. */
    ping: (address) => inside("ping", "-c1", "-W1", address),
    stop: async () => {
      await tunnel.stop();
      namespace.kill();
    },
  };
}
