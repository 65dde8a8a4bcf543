/** The controller under test: the one at CVLAN_URL, or a new one in a temporary directory. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, linkSync, mkdirSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { get } from "node:https";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { until, WAIT_TIMEOUT_MS } from "./wait.mjs";

/** Below the kernel's ephemeral range, so that no outgoing connection takes a port while its program restarts. */
const [PORT_MIN, PORT_COUNT] = [20_000, 10_000];

/** Returns a listening server, or undefined if the address is taken. */
const listen = (...address) =>
  new Promise((resolve) => {
    const server = createServer().once("error", () => resolve(undefined));
    server.listen(...address, () => resolve(server.unref()));
  });

/** A port of loopback. An abstract socket reserves it against the other test files until this process ends. */
export async function freePort() {
  for (let tries = 0; tries < 100; tries += 1) {
    const port = PORT_MIN + Math.floor(Math.random() * PORT_COUNT);
    const server = (await listen(`\0cvlan-e2e-port-${port}`)) && (await listen(port, "127.0.0.1"));
    if (!server) continue;
    await once(server.close(), "close");
    return port;
  }
  throw new Error("no free port on 127.0.0.1");
}

/** Resolves to true if the web UI responds with a certificate from the controller's CA. */
function responds(url, caFile) {
  return new Promise((resolve) => {
    if (!existsSync(caFile)) return resolve(false);
    get(url, { ca: readFileSync(caFile) }, (response) => {
      response.resume();
      resolve(response.statusCode === 200);
    }).on("error", () => resolve(false));
  });
}

/** `stop` sends SIGTERM, and `kill` sends SIGKILL. */
async function controllerSpawn(program, args, ready, env = {}) {
  const child = spawn(program, args, { stdio: ["ignore", "pipe", "pipe"], env: { ...process.env, ...env } });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.on("data", (chunk) => {
      output = (output + chunk).slice(-20_000);
    });
  }
  const running = () => child.exitCode === null && child.signalCode === null;
  const ended = once(child, "exit");
  child.once(
    "close",
    (code, signal) => child.killed || console.error(`cvlan-api ended (${signal ?? code}):\n${output}`),
  );
  const end = async (signal) => {
    child.kill(signal);
    const forced = setTimeout(() => child.kill("SIGKILL"), WAIT_TIMEOUT_MS);
    if (running()) await ended;
    clearTimeout(forced);
  };
  const isUp = await until(async () => {
    assert(!running() || (await ready()));
    return running();
  }).catch(() => false);
  if (!isUp) {
    await end("SIGTERM");
    throw new Error(`cvlan-api did not start:\n${output}`);
  }
  return { stop: () => end("SIGTERM"), kill: () => end("SIGKILL") };
}

/** The output of `make build`, or of `make bench` with PROFILE=measure. */
export function programPath(name) {
  const { PROFILE = "debug" } = process.env;
  const target = process.env.CARGO_TARGET_DIR ?? fileURLToPath(new URL("../../target", import.meta.url));
  const program = join(target, PROFILE, name);
  if (!existsSync(program)) throw new Error(`${program} not found; run make build`);
  return program;
}

const PORTS = ["listen", "node-listen", "cluster-listen", "metrics-listen"];

/** Settings for a controller on free ports, in a temporary directory. */
async function settings(built) {
  // A controller serves install scripts from a directory beside its program. A hard link gives each one its own.
  const prefix = mkdtempSync(join(built, "../../e2e-"));
  const program = join(prefix, "bin/cvlan-api");
  mkdirSync(join(prefix, "bin"));
  linkSync(built, program);
  const data = mkdtempSync(join(tmpdir(), "cvlan-e2e-"));
  const ports = await Promise.all(PORTS.map(freePort));
  const url = `https://127.0.0.1:${ports[0]}/`;
  const flags = PORTS.map((name, at) => `--${name}=127.0.0.1:${ports[at]}`);
  const args = [`--data-dir=${data}`, ...flags];
  const start = (env) => controllerSpawn(program, args, () => responds(url, join(data, "ca.pem")), env);
  const remove = () => {
    for (const directory of [data, prefix]) rmSync(directory, { recursive: true, force: true });
  };
  const agentUrl = `https://127.0.0.1:${ports[1]}/`;
  return { data, url, agentUrl, installDir: join(prefix, "share/cvlan/install"), start, remove };
}

/** `agentUrl`, `installDir`, `caFile`, `kill`, `start` and `join` exist only if the test started the controller. */
export async function controllerStart() {
  const { CVLAN_URL, CVLAN_USER = "admin", CVLAN_PASSWORD } = process.env;
  if (CVLAN_URL) {
    if (!CVLAN_PASSWORD) throw new Error("CVLAN_URL is set, so CVLAN_PASSWORD must be too");
    return { url: CVLAN_URL, user: CVLAN_USER, password: CVLAN_PASSWORD, stop: async () => {} };
  }
  const program = programPath("cvlan-api");
  const { data, url, agentUrl, installDir, start, remove } = await settings(program);
  let running = await start().catch((error) => {
    remove();
    throw error;
  });
  const { user, password } = JSON.parse(readFileSync(join(data, "keys/bootstrap"), "utf8"));
  const others = [];
  return {
    url,
    user,
    password,
    agentUrl,
    installDir,
    caFile: join(data, "ca.pem"),
    kill: () => running.kill(),
    start: async () => {
      running = await start();
    },
    join: async (joinToken) => {
      const other = await settings(program);
      let member = await other.start({ CVLAN_JOIN_TOKEN: joinToken }).catch((error) => {
        other.remove();
        throw error;
      });
      others.push({
        stop: async () => {
          await member.stop();
          other.remove();
        },
      });
      return {
        url: other.url,
        kill: () => member.kill(),
        start: async () => {
          member = await other.start();
        },
      };
    },
    stop: async () => {
      await running.stop();
      for (const { stop } of others) await stop();
      remove();
    },
  };
}
