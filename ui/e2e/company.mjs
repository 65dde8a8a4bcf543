/** A small company on the controller under test. Its servers are real agents, and its laptops and phones simulated apps. */
import assert from "node:assert/strict";
import { after } from "node:test";
import { agentStart } from "./agent.mjs";
import { appStart } from "./app.mjs";
import { api, controller, origin, page } from "./stage.mjs";
import { until } from "./wait.mjs";

export const PASSWORD = "correct horse battery";
const tenant = "/tenants/main";

const USERS = {
  "ann.lee": ["Ann Lee", "tenantadmin"],
  "bob.okafor": ["Bob Okafor", "basic"],
  "carla.diaz": ["Carla Diaz", "basic"],
};
const SERVERS = { web: ["web", "production"], db: ["db", "production"], nas: ["storage"] };
const APPS = [
  { owner: "ann.lee", hostname: "anns-macbook", os: "macOS" },
  { owner: "ann.lee", hostname: "anns-iphone", os: "iOS" },
  { owner: "bob.okafor", hostname: "bobs-thinkpad", os: "windows" },
  { owner: "carla.diaz", hostname: "carlas-pixel", os: "android" },
];
export const RULES = [
  { name: "staff-to-web", from: ["group:staff"], to: ["tag:web"], allow: ["tcp/443"] },
  { name: "staff-to-files", from: ["group:staff"], to: ["tag:storage"], allow: ["tcp/445"] },
  { name: "web-to-db", from: ["tag:web"], to: ["tag:db"], allow: ["tcp/5432"] },
  { name: "ssh", from: ["user:ann.lee"], to: ["tag:production"], allow: ["tcp/22"] },
];

/** The agents of the servers, by name. */
export const servers = new Map();

const running = [];
after(async () => {
  for (const each of running) await each.stop();
});

const accessTokens = new Map();

/** Adds an app through its owner's login. */
export async function appJoin({ owner, ...host }) {
  if (!accessTokens.has(owner)) {
    const data = { name: owner, password: PASSWORD, tenant: "main" };
    const response = await page.request.post(`${origin}/api/v1/auth/login`, { data });
    accessTokens.set(owner, (await response.json()).accessToken);
  }
  const app = await appStart(controller, host, async (ticket) => {
    const response = await page.request.post(`${origin}/api/v1/me/app-logins/${ticket}`, {
      data: { cvlan: "office", name: host.hostname },
      headers: { Authorization: `Bearer ${accessTokens.get(owner)}` },
    });
    assert(response.ok(), await response.text());
  });
  running.push(app);
}

/** Creates the tenant `main`, and waits until its servers and apps are online. */
export async function companyCreate() {
  await api("POST", "/tenants", { slug: "main" });
  await api("POST", `${tenant}/cvlans`, { name: "office", apps: true });
  await api("PATCH", `${tenant}/cvlans/office`, { selfService: true });
  for (const [name, [displayName, role]] of Object.entries(USERS)) {
    await api("POST", `${tenant}/users`, { name, displayName, role, password: PASSWORD });
  }
  await api("POST", `${tenant}/groups`, { name: "staff", users: Object.keys(USERS) });

  for (const [name, tags] of Object.entries(SERVERS)) {
    const token = { cvlan: "office", tags, note: name, expiresInSeconds: 600 };
    servers.set(name, await agentStart(name, (await api("POST", `${tenant}/tokens`, token)).secret));
    running.push(servers.get(name));
    await until(async () => assert((await api("GET", `${tenant}/nodes/${name}`)).online));
  }
  for (const app of APPS) await appJoin(app);
  await api("PUT", `${tenant}/policy`, { rules: RULES });
}

/** Adds groups, a subnet, an exit node and their rules to the company. */
export async function departmentsCreate() {
  await api("POST", `${tenant}/groups`, { name: "operations", users: ["ann.lee"] });
  await api("POST", `${tenant}/groups`, { name: "contractors", users: ["carla.diaz"] });
  for (const prefix of ["192.168.7.0/24", "0.0.0.0/0"]) await api("POST", `${tenant}/routes`, { prefix, via: "nas" });
  await api("PUT", `${tenant}/policy`, {
    routers: "separate",
    subnets: { items: [{ name: "printers", prefixes: ["192.168.7.16/28"] }] },
    rules: [
      ...RULES,
      { name: "printing", from: ["group:staff"], to: ["subnet:printers"], allow: ["tcp/631"] },
      { name: "browsing", from: ["any"], to: ["internet"], allow: ["tcp/80", "tcp/443"] },
      { name: "backups", from: ["tag:db"], to: ["tag:storage"], allow: ["tcp/873"] },
      { name: "db-admin", from: ["group:operations"], to: ["tag:db"], allow: ["tcp/5432"] },
      {
        name: "no-contractor-files",
        description: "Contractors get their files by email",
        from: ["group:contractors"],
        to: ["tag:storage"],
        deny: ["all"],
      },
    ],
  });
}
