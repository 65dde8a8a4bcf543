/** A machine's agent for a test: in userspace mode, on loopback and in a temporary directory. */
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { get } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { freePort, programPath } from "./controller.mjs";
import { until } from "./wait.mjs";

/** A peer drops the packets of a revoked machine without a reply. */
const FETCH_TIMEOUT_MS = 2_000;

/** `stopProgram` ends cvland or cvlan-ctrl, and `stop` ends both. Without a token, only cvland runs until `join`. */
export async function agentStart(hostname, token, settings = {}) {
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
    ...settings,
  };
  const log = [];
  const programs = new Map();
  const start = (name, args = [], options = {}) =>
    programs.set(name, spawn(programPath(name), args, { stdio: "ignore", env, ...options })).get(name);
  start("cvland");
  if (token) start("cvlan-ctrl");
  const stopProgram = async (name) => {
    programs.get(name).kill("SIGCONT");
    if (programs.get(name).kill("SIGTERM")) await once(programs.get(name), "exit");
  };
  return {
    stopProgram,
    stateFile: join(env.CVLAN_STATE_DIR, "state.db"),
    /** Runs `cvlancli`, which has to succeed. */
    cli: (...args) => promisify(execFile)(programPath("cvlancli"), args, { env }),
    /** Runs `cvlancli join`. `inBrowser` gets the link that it prints, and has to complete the login. */
    join: async (url, tenant, inBrowser) => {
      await until(() => assert(existsSync(env.CVLAN_CVLAND_SOCKET)));
      // With a display the command listens on loopback. Without a PATH it finds no browser to open.
      const desktop = { ...env, DISPLAY: ":0", PATH: directory, SSH_CONNECTION: undefined, SUDO_UID: undefined };
      const child = start("cvlancli", ["join", url, `--tenant=${tenant}`], { stdio: "pipe", env: desktop });
      let output = "";
      child.stderr.on("data", (chunk) => {
        output += chunk;
      });
      await inBrowser(await until(() => /(https:\S+)\n/.exec(output)?.[1] ?? assert.fail(output)));
      await until(() => assert.equal(child.exitCode, 0, output));
      const ctrl = start("cvlan-ctrl", [`--token-file=${join(env.CVLAN_STATE_DIR, "token")}`], { stdio: "pipe" });
      for (const stream of [ctrl.stdout, ctrl.stderr]) stream.on("data", (chunk) => log.push(chunk));
    },
    /** Returns the body of an HTTP response that arrives through the tunnel. */
    fetch: async (url) => {
      const options = { path: url, agent: false, signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) };
      const [response] = await once(get(`http://${env.CVLAN_PROXY_LISTEN}`, options), "response");
      const body = await text(response);
      assert.equal(response.statusCode, 200, body);
      return body;
    },
    /** The log of cvlan-ctrl after `join`. */
    log: () => log.join(""),
    suspend: () => programs.get("cvlan-ctrl").kill("SIGSTOP"),
    stop: async () => {
      for (const name of programs.keys()) await stopProgram(name);
      rmSync(directory, { recursive: true, force: true });
    },
  };
}
