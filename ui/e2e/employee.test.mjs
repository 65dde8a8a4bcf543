/** An employee's first day: from the bare URL to a working phone, and the administrator's part in it. */
import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after } from "node:test";
import { agentStart } from "./agent.mjs";
import { axeCheck } from "./axe.mjs";
import { freePort } from "./controller.mjs";
import { phoneImport, phoneMissing } from "./phone.mjs";
import { startProvider } from "./provider.mjs";
import { api, contextNew, controller, fitsWidth, menu, origin, page, shot, step, title } from "./stage.mjs";
import { endpointRouteAdd, vrouterStart } from "./vrouter.mjs";
import { until } from "./wait.mjs";

const tenant = "/tenants/acme";
const PHONE = { width: 390, height: 844 };
const ANDROID = { viewport: PHONE, isMobile: true, hasTouch: true, userAgent: "Mozilla/5.0 (Linux; Android 15)" };

const POLICY = `{
  // From Tailscale.
  "groups": {"group:ops": ["ada@example.com"]},
  "tagOwners": {"tag:dev": ["group:ops"]},
  "acls": [
    {"action": "accept", "src": ["group:ops"], "dst": ["tag:db:5432"], "proto": "tcp"},
    {"action": "accept", "src": ["autogroup:member"], "dst": ["autogroup:self:*"]},
    {"action": "accept", "src": ["*"], "dst": ["tag:db:22"], "srcPosture": ["posture:new"]},
  ],
}`;

/** The employee's browser. `page` is the administrator's. */
let ada;
let laptop;
let phone;
let serverAddress;
/** Without a route for the gateway's endpoint, the phone pings the gateway, which also replies to unapproved devices. */
let isServerReal;
const running = [];

after(async () => {
  for (const each of running) await each?.stop();
});

function stopLater(started) {
  running.push(started);
  return started;
}

const button = (name, of = page) => of.getByRole("button", { name, exact: true });
const row = (name) => ada.getByRole("list", { name: "My machines" }).getByRole("listitem").filter({ hasText: name });
const option = (text) => page.getByRole("option").filter({ hasText: text });

async function phoneShot(name) {
  await fitsWidth(name, ada);
  await shot(`employee-${name}`, ada);
}

/** Downloads the file of the open dialog, and imports it if this host can run a phone. */
async function fileImport() {
  const [download] = await Promise.all([ada.waitForEvent("download"), button("Download the file", ada).click()]);
  const config = Buffer.concat(await (await download.createReadStream()).toArray()).toString();
  await button("Done", ada).click();

  if (phoneMissing()) console.log(`SKIPPED: ${phoneMissing()}`);
  else phone = stopLater(await phoneImport(config));
  return config;
}

step("the bare URL offers the provider of the only tenant", async () => {
  const provider = stopLater(await startProvider());
  provider.setAccount("sub-ada", { preferred_username: "ada@example.com" });
  const { issuer, clientId, clientSecret } = provider;
  const settings = { issuer, clientId, clientSecret, webUrl: origin, allowsPrivateAddresses: true, lifetimeDays: 2 };
  await api("POST", "/tenants", { slug: "acme" });
  await api("POST", `${tenant}/providers`, { name: "corp", ...settings });
  await api("POST", `${tenant}/cvlans`, { name: "office", ipv4Cidr: "10.77.0.0/24" });
  await api("PATCH", `${tenant}/cvlans/office`, { selfService: true, approval: "users" });

  const { joinToken } = await api("POST", "/vrouters", { name: "edge" });
  const endpoint = phoneMissing() ? undefined : stopLater(endpointRouteAdd());
  if (!endpoint) console.log("SKIPPED: a phone reaches a machine only as root in an empty network namespace");
  stopLater(vrouterStart(joinToken, `${endpoint?.address ?? "127.0.0.1"}:${await freePort()}`));
  const { secret } = await api("POST", `${tenant}/tokens`, { cvlan: "office", tags: ["db"], expiresInSeconds: "600" });
  stopLater(await agentStart("db", secret));
  await until(async () => assert.equal((await api("GET", "/vrouters/edge")).state, "joined"));
  await api("PUT", `${tenant}/cvlans/office/gateway`, { vrouters: ["edge"] });
  await until(async () => assert((await api("GET", `${tenant}/gateways`)).items[0].wgPublicKey));
  isServerReal = endpoint !== undefined;
  serverAddress = (await until(() => api("GET", `${tenant}/nodes/${isServerReal ? "db" : "gateway"}`))).ipv4;

  ada = await (await contextNew(ANDROID)).newPage();
  await ada.goto(controller.url);
  await button("Log in with corp", ada).waitFor();
  assert.doesNotMatch(await ada.locator("main").textContent(), /admin|bootstrap/);
  await phoneShot("1-login");
  await button("Log in with corp", ada).click();
  await ada.getByLabel("Account").fill("sub-ada");
  await button("Sign in", ada).click();
  await ada.getByRole("region", { name: "Connect this Android device" }).getByText("Add a phone").waitFor();
  assert(await button("Add a computer", ada).isHidden());
});

step("the employee adds the phone in hand and a laptop, which await approval", async () => {
  mkdirSync(controller.installDir, { recursive: true });
  writeFileSync(join(controller.installDir, "cvlan.x86_64.deb"), "package");
  await ada.getByText("A Linux machine, with the agent").click();
  await button("Get the package", ada).click();
  await ada.getByRole("link", { name: /^cvlan\./ }).waitFor();
  await phoneShot("2-empty");

  await button("Add a phone", ada).click();
  await ada.getByLabel("Name", { exact: true }).fill("“Pixel”");
  await ada.getByText("It appears in the network as pixel.").waitFor();
  await button("Add phone", ada).click();
  assert.equal(await ada.getByLabel("Steps for").inputValue(), "Android");
  await phoneShot("3-file");
  await fileImport();
  await row("pixel").getByText("Awaiting approval").waitFor();
  assert.equal(await button("New key for pixel", ada).count(), 0);

  laptop = stopLater(await agentStart("laptop"));
  await laptop.join(origin, "acme", async (link) => {
    await ada.goto(link);
    await ada.getByLabel("Name").fill("laptop");
    await button("Add machine", ada).click();
    await ada.waitForURL((url) => url.protocol === "http:");
  });
  if (phone && isServerReal) assert.throws(() => phone.ping(serverAddress));
});

step("the administrator logs in at the same URL, and approves both at once", async () => {
  await page.goto(controller.url);
  await button("Use a password or another tenant").click();
  await page.getByLabel("Name").fill(controller.user);
  await page.getByLabel("Password").fill(controller.password);
  await page.keyboard.press("Enter");

  await page.getByRole("link", { name: "2 machines await approval." }).click();
  await page.getByLabel("Select all 2").check();
  await button("Approve 2").click();
  await page.getByRole("dialog").getByText("pixel of ada").waitFor();
  await shot("admin-approve");
  await button("Approve").click();
  await page.getByRole("region", { name: "Approvals" }).waitFor({ state: "detached" });
});

step(
  "the phone reaches a server, and the owner is warned of the expiry in the web UI and in the laptop's log",
  async () => {
    if (phone) await until(() => phone.ping(serverAddress));
    await until(() => assert.match(laptop.log(), /key expires at .*renew it at https:/));

    await ada.goto(controller.url);
    await ada.getByText("The keys of pixel and laptop expire within 3 days.").waitFor();
    if (phone) await row("pixel").getByText("Online").waitFor();
    await phoneShot("4-working");
  },
);

step("after a new route the owner replaces the outdated file, and only the new one works", async () => {
  const before = await api("GET", `${tenant}/nodes/pixel`);
  await api("POST", `${tenant}/routes`, { prefix: "192.168.7.0/24", via: "db" });
  await ada.reload();
  await row("pixel").getByText("Configuration outdated").waitFor();
  await phoneShot("5-outdated");

  await page.goto(`${controller.url}#/acme`);
  await page.getByText("Ask its owner to choose “New key” in My machines.").waitFor();
  await page.getByRole("link", { name: "pixel" }).click();
  await button("New key").click();
  await page.getByRole("dialog").getByRole("alert").getByText("pixel belongs to ada.").waitFor();
  await button("Cancel").click();

  const oldPhone = phone;
  await button("New key for pixel", ada).click();
  await phoneShot("6-new-key");
  await button("Replace the key", ada).click();
  assert.match(await fileImport(), /^AllowedIPs = .*192\.168\.7\.0\/24/m);
  await row("pixel").getByText("Configuration outdated").waitFor({ state: "detached" });

  const { ipv4, keyExpiresAt, status } = await api("GET", `${tenant}/nodes/pixel`);
  assert.deepEqual([ipv4, keyExpiresAt, status], [before.ipv4, before.keyExpiresAt, "active"]);
  if (!phone) return;
  await until(() => phone.ping(serverAddress));
  assert.throws(() => oldPhone.ping(serverAddress));
});

step("an imported policy needs a check of guessed users, and is applied with its groups", async () => {
  const incident = { name: "incident", deny: ["all"], from: ["tag:guest"], to: ["any"] };
  await api("PATCH", `${tenant}/policy`, { setRules: [incident] });
  await page.goto(`${controller.url}#/acme/~access`);
  await button("Import…").click();
  await page.getByLabel("Policy", { exact: true }).fill('{"acls": [');
  await button("Preview").click();
  await page
    .getByRole("alert")
    .getByText(/line 1, column/i)
    .waitFor();
  await shot("import-file");

  await page
    .getByLabel("Open a file")
    .setInputFiles({ name: "acl.hujson", mimeType: "text/plain", buffer: Buffer.from(POLICY) });
  await until(async () => assert.equal(await page.getByLabel("Policy", { exact: true }).inputValue(), POLICY));
  await button("Preview").click();
  await page.getByText("rule acl-3 is omitted").waitFor();
  assert(await button("Import").isDisabled());
  await page.getByLabel("I have checked").check();
  assert(await button("Import").isDisabled(), "the import replaces rules that were set by hand");
  await page.getByLabel(/^Undo \d+ edit/).check();
  await axeCheck(page, "import-review", shot);
  await button("Import").click();
  await page.getByRole("dialog").waitFor({ state: "detached" });

  await page.getByText(/personal machines of group ops.* may reach tag db/).waitFor();
  await page.setViewportSize(PHONE);
  await fitsWidth("imported rules");
  await shot("import-rules");
});

step("the owners of a tag are edited in place", async () => {
  await page.getByRole("link", { name: /^Tags/ }).click();
  await button("Edit the owners of dev").click();
  const owners = page.getByLabel("Owners", { exact: true });
  await owners.fill("tag:db");
  await page.getByText("Fix the highlighted field.").waitFor();
  await shot("tag-owners-edit");
  await owners.fill("user:ada");
  await owners.press("Enter");
  await button("Save").click();
  await page.getByText("may be used by group ops and user ada").waitFor();
  await page.getByRole("form").waitFor({ state: "detached" });

  await button("Delete the owners of dev").click();
  await button("Delete the owners of dev", page.getByRole("form")).click();
  await until(async () => assert.equal((await api("GET", `${tenant}/policy`)).tagOwners, undefined));
  await page.setViewportSize({ width: 1440, height: 900 });
});

step("the search finds a user, and evaluates questions about users and DNS records", async () => {
  await api("POST", `${tenant}/names`, { cvlan: "office", name: "wiki", to: ["db"] });
  await page.keyboard.press("Control+k");
  const search = page.getByRole("dialog").getByRole("combobox");
  await search.fill("can ada reach wiki on tcp/5432?");
  for (const name of ["pixel", "laptop"]) await option(`${name} → db`).getByText("Yes, on tcp/5432").waitFor();
  await shot("search-user-question");

  await search.fill("who can reach wiki?");
  await option("pixel").getByText("may reach wiki on tcp/5432").waitFor();
  await search.fill("what can ada reach on tcp/5432?");
  await option("db").getByText("is open to laptop").waitFor();

  await search.fill("ada");
  await option("basic").click();
  await title("ada").waitFor();
  await menu("Users").click();
  await title("Users").waitFor();
  await page.getByRole("row").filter({ hasText: "ada" }).getByRole("cell", { name: "ops", exact: true }).waitFor();
  await shot("search-user");
});
