/**
 * Writes the pictures docs/images/web-ui*.png: `npm run screenshot`. The machines are real agents in userspace mode on
 * loopback.
 */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after } from "node:test";
import { fileURLToPath } from "node:url";
import { freePort, programPath } from "./controller.mjs";
import { api, controller, logIn, page, settled, step } from "./stage.mjs";
import { until } from "./wait.mjs";

const PICTURE = fileURLToPath(new URL("../../docs/images/web-ui.png", import.meta.url));
const PAST_PICTURE = PICTURE.replace(/\.png$/, "-past.png");
const PICTURE_BYTES_MAX = 150_000;

const NETWORKS = { prod: "10.20.0.0/24", office: "10.30.0.0/24" };
const MACHINES = [
  ["web-fra-1", "prod", ["web", "frankfurt"]],
  ["web-ams-1", "prod", ["web", "amsterdam"]],
  ["db-primary", "prod", ["db", "frankfurt"]],
  ["db-replica", "prod", ["db", "amsterdam"]],
  ["ci-runner", "prod", ["ci"]],
  ["grafana", "prod", ["monitoring"]],
  ["nas", "office", ["storage"]],
  ["design-laptop", "office", ["staff"]],
  ["sales-laptop", "office", ["staff"]],
];
const OFFLINE = "sales-laptop";

const directory = mkdtempSync(join(tmpdir(), "cvlan-screenshot-"));
const agents = new Map();

async function agentStart(name, token) {
  mkdirSync(join(directory, name));
  const env = {
    ...process.env,
    CVLAN_USERSPACE: "1",
    CVLAN_HOSTS_FILE: "none",
    CVLAN_HOSTNAME: name,
    CVLAN_TOKEN: token,
    CVLAN_STATE_DIR: join(directory, name, "ctrl"),
    CVLAN_CVLAND_STATE_DIR: join(directory, name, "cvland"),
    CVLAN_CVLAND_SOCKET: join(directory, name, "cvland.sock"),
    CVLAN_LISTEN_PORT: String(await freePort()),
    CVLAN_PROXY_LISTEN: `127.0.0.1:${await freePort()}`,
  };
  const start = (program) => spawn(programPath(program), { stdio: "ignore", env });
  agents.set(name, ["cvlan-ctrl", "cvland"].map(start));
}

async function agentStop(name) {
  for (const child of agents.get(name)) {
    if (child.kill("SIGTERM")) await once(child, "exit");
  }
}

after(async () => {
  for (const name of agents.keys()) await agentStop(name);
  rmSync(directory, { recursive: true, force: true });
});

step("machines join two networks", async () => {
  await api("POST", "/tenants", { slug: "acme" });
  for (const [name, ipv4Cidr] of Object.entries(NETWORKS)) {
    await api("POST", "/tenants/acme/cvlans", { name, ipv4Cidr });
  }
  for (const [name, cvlan, tags] of MACHINES) {
    const { secret } = await api("POST", "/tenants/acme/tokens", { cvlan, tags, expiresInSeconds: 600 });
    await agentStart(name, secret);
    await until(async () => assert((await api("GET", `/tenants/acme/nodes/${name}`)).online));
  }
  await agentStop(OFFLINE);
});

step("the list of machines is saved", async () => {
  await page.emulateMedia({ colorScheme: "light" });
  await page.setViewportSize({ width: 1280, height: 560 });
  await page.goto(`${controller.url}#/acme`);
  await logIn(page, controller.user, controller.password);
  await page.getByRole("banner").getByText("Live", { exact: true }).waitFor();
  await page.getByText(`${MACHINES.length - 1} of ${MACHINES.length} agents`).waitFor();
  await settled();
  await page.screenshot({ path: PICTURE, animations: "disabled" });
  assert(statSync(PICTURE).size < PICTURE_BYTES_MAX, "the picture is too large for the README");
});

step("the list of machines at an earlier time is saved", async () => {
  const [{ lastSeq }] = (await api("GET", "/log/changes?tenant=acme&limit=1")).items;
  await api("DELETE", "/tenants/acme/nodes/nas", undefined, "replaced");
  await api("PUT", "/tenants/acme/nodes/ci-runner/tags", { tags: ["ci", "db"] }, "run the migration");
  await api("PATCH", "/tenants/acme/nodes/grafana", { name: "dashboards" });
  await page.setViewportSize({ width: 1280, height: 680 });
  await page.goto(`${controller.url}#/acme?at=${lastSeq}`);
  await page.getByRole("button", { name: "Restore machine nas" }).waitFor();
  await page.getByText("Next:").waitFor();
  await settled();
  await page.screenshot({ path: PAST_PICTURE, animations: "disabled" });
  assert(statSync(PAST_PICTURE).size < PICTURE_BYTES_MAX, "the picture is too large for the manual");
});
