/**
 * The stock Tailscale client, in a network namespace that has only loopback. A Unix socket carries its connections to the
 * controller. Run as a program, this file is the end of that socket inside the namespace.
 */
import { execFile, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { homedir, tmpdir } from "node:os";
import { join } from "node:path";
import { pipeline } from "node:stream";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { until, WAIT_TIMEOUT_MS } from "./wait.mjs";

const SELF = fileURLToPath(import.meta.url);
const RELEASE = join(process.env.XDG_CACHE_HOME ?? join(homedir(), ".cache"), "cvlan/tools/tailscale");

const forwardTo = (...address) => createServer((client) => pipeline(client, connect(...address), client, () => {}));

/** Returns the missing prerequisite, or "". */
export function tailscaleMissing() {
  if (process.getuid() !== 0) return "its namespace needs root";
  if (process.env.CVLAN_URL) return "it needs a controller on loopback";
  return existsSync(join(RELEASE, "tailscaled")) ? "" : "run deploy/test/install.sh tailscale";
}

export async function tailscaleStart({ url, caFile }) {
  const directory = mkdtempSync(join(tmpdir(), "cvlan-e2e-app-"));
  const { port } = new URL(url);
  const bridge = forwardTo(Number(port), "127.0.0.1").listen(join(directory, "bridge")).unref();

  const env = {
    PATH: process.env.PATH,
    SSL_CERT_FILE: caFile,
    TS_LOGS_DIR: directory,
    TS_ASSUME_NETWORK_UP_FOR_TEST: "true",
  };
  const child = spawn("unshare", ["--net", "--mount", process.execPath, SELF, directory, port], {
    env,
    stdio: ["pipe", "ignore", "inherit"],
  });
  const ended = once(child, "exit");

  const run = (...args) =>
    promisify(execFile)(join(RELEASE, "tailscale"), [`--socket=${directory}/socket`, ...args], {
      env,
      timeout: WAIT_TIMEOUT_MS,
    });
  const status = async () => JSON.parse((await run("status", "--json")).stdout);
  const stop = async () => {
    child.stdin.end();
    await ended;
    bridge.close();
    rmSync(directory, { recursive: true, force: true });
  };
  await until(status).catch((error) => stop().then(() => Promise.reject(error)));
  return { run, status, stop };
}

/** The daemon ends with the standard input, so it never outlives the test. */
function runInNamespace(directory, port) {
  execFileSync("sh", ["-c", "ip link set lo up && mount -t tmpfs none /run && mount -t tmpfs none /etc"]);
  forwardTo(join(directory, "bridge")).listen(Number(port), "127.0.0.1");

  const flags = [
    "--tun=userspace-networking",
    "--no-logs-no-support",
    `--statedir=${directory}`,
    `--socket=${directory}/socket`,
  ];
  const daemon = spawn(join(RELEASE, "tailscaled"), flags, { stdio: "ignore" });
  daemon.on("exit", () => process.exit());
  process.stdin.on("end", () => daemon.kill("SIGKILL")).resume();
}

if (process.argv[1] === SELF) runInNamespace(...process.argv.slice(2));
