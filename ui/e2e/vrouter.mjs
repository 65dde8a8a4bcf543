/** vrouterd for a test, on loopback and in a temporary directory. */
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { networkInterfaces, tmpdir } from "node:os";
import { join } from "node:path";
import { programPath } from "./controller.mjs";

/** `kill` sends SIGKILL, and `start` restarts it with its stored state. */
export function vrouterStart(joinToken, endpoint) {
  const directory = mkdtempSync(join(tmpdir(), "cvlan-e2e-vrouter-"));
  const env = { ...process.env, CVLAN_JOIN_TOKEN: joinToken, CVLAN_ENDPOINT: endpoint };
  const args = [`--state-dir=${directory}/state`, `--socket=${directory}/vrouterd.sock`];
  let child;
  const start = () => {
    child = spawn(programPath("vrouterd"), args, { stdio: "ignore", env });
  };
  const end = async (signal) => {
    if (child.exitCode !== null || child.signalCode !== null) return;
    child.kill(signal);
    await once(child, "exit");
  };
  start();
  return {
    start,
    kill: () => end("SIGKILL"),
    stop: async () => {
      await end("SIGTERM");
      rmSync(directory, { recursive: true, force: true });
    },
  };
}

/**
 * Machines accept no endpoint in 127.0.0.0/8. Routes another address to loopback, but only in an empty network namespace,
 * as under `make test`. Unlike a new address, a route does not make Chromium abort its requests.
 */
export function endpointRouteAdd() {
  if (Object.keys(networkInterfaces()).join() !== "lo") return undefined;

  const address = "192.0.2.73";
  const route = (verb) => execFileSync("ip", ["route", verb, "local", address, "dev", "lo"]);
  route("replace");
  return { address, stop: () => route("delete") };
}
