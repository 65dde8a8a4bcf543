/** A machine's agent for a test: in userspace mode, on loopback and in a temporary directory. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { freePort, programPath } from "./controller.mjs";

/** `stopProgram` ends cvland or cvlan-ctrl, and `stop` ends both. */
export async function agentStart(hostname, token) {
  const directory = mkdtempSync(join(tmpdir(), "cvlan-e2e-machine-"));
  const env = {
    ...process.env,
    CVLAN_HOSTS_FILE: "none",
    CVLAN_HOSTNAME: hostname,
    CVLAN_TOKEN: token,
    CVLAN_STATE_DIR: join(directory, "ctrl"),
    CVLAN_CVLAND_SOCKET: join(directory, "cvland.sock"),
    CVLAN_CVLAND_STATE_DIR: join(directory, "cvland"),
    CVLAN_USERSPACE: "1",
    CVLAN_LISTEN_PORT: String(await freePort()),
    CVLAN_PROXY_LISTEN: `127.0.0.1:${await freePort()}`,
  };
  const start = (name) => [name, spawn(programPath(name), { stdio: "ignore", env })];
  const programs = new Map(["cvland", "cvlan-ctrl"].map(start));
  const stopProgram = async (name) => {
    programs.get(name).kill("SIGCONT");
    if (programs.get(name).kill("SIGTERM")) await once(programs.get(name), "exit");
  };
  return {
    stopProgram,
    suspend: () => programs.get("cvlan-ctrl").kill("SIGSTOP"),
    stop: async () => {
      for (const name of programs.keys()) await stopProgram(name);
      rmSync(directory, { recursive: true, force: true });
    },
  };
}
