/** Editing, disabling and enabling nodes, and adding WireGuard devices. */
import assert from "node:assert/strict";
import { createPrivateKey, createPublicKey } from "node:crypto";
import { readFileSync } from "node:fs";
import {
  api,
  browserErrors,
  contextNew,
  controller,
  errorsExpected,
  fitsWidth,
  live,
  loggedEvent,
  logIn,
  page,
  run,
  shot,
  step,
  title,
  watchEvents,
  wgKey,
} from "./stage.mjs";
import { until } from "./wait.mjs";

const slug = `dev-${run}`;
const dialog = (name) => page.getByRole("dialog", { name });
const details = (name, on = page) => on.getByRole("region", { name: `Machine ${name}`, exact: true });

/** Returns the error code, and clears the browser's log entry for the request. */
async function refused(where, status) {
  const code = await where.getByRole("alert").locator("code").textContent();
  await errorsExpected(new RegExp(`status of ${status}`));
  return code;
}

async function login(on, name, password, tenant = "") {
  await on.goto(`${controller.url}#/${slug}`);
  await logIn(on, name, password, tenant);
  await title("Machines", on).waitFor();
}

/** Equivalent to `wg pubkey`. */
function publicHalf(privateKey) {
  const secret = Buffer.from(privateKey, "base64");
  const der = Buffer.concat([Buffer.from("302e020100300506032b656e04220420", "hex"), secret]);
  const { x } = createPublicKey(createPrivateKey({ key: der, format: "der", type: "pkcs8" })).export({ format: "jwk" });
  return Buffer.from(x, "base64url").toString("base64");
}

watchEvents();

step("a CVLAN with a device in it", async () => {
  await page.goto(controller.url);
  await api("POST", "/tenants", { slug });
  await api("POST", `/tenants/${slug}/cvlans`, { name: "prod", ipv4Cidr: "10.78.0.0/24", ipv6Cidr: "auto" });
  await api("POST", `/tenants/${slug}/nodes`, { cvlan: "prod", name: "printer", wgPublicKey: wgKey() });
  await api("POST", `/tenants/${slug}/nodes`, {
    cvlan: "prod",
    name: "server",
    wgPublicKey: wgKey(),
    tags: ["db"],
    endpoints: ["10.1.1.1:51820"],
  });
  await login(page, controller.user, controller.password);
});

step("a node gets another name, other tags and a description in a single request", async () => {
  await page.getByRole("row").getByRole("link", { name: "server" }).click();
  await details("server").getByRole("button", { name: "Edit" }).click();
  await shot("node-edit");
  const sent = [];
  const note = (request) => {
    if (request.method() !== "GET") sent.push([request.method(), request.postDataJSON()]);
  };
  page.on("request", note);
  await dialog("Edit server").getByLabel("Name").fill("relay");
  await dialog("Edit server").getByLabel("Description").fill("Backups of Europe");
  await dialog("Edit server").getByLabel("Tags").fill("eu, db");
  await page.keyboard.press("Enter");
  await details("relay").locator("dl").getByText("eu", { exact: true }).waitFor();
  await details("relay").locator("dl").getByText("Backups of Europe").waitFor();
  page.off("request", note);
  assert.deepEqual(sent, [["PATCH", { name: "relay", description: "Backups of Europe", tags: ["db", "eu"] }]]);
  await live(loggedEvent("renamed to relay, described as"));
  await live(loggedEvent("relay is tagged db, eu"));
});

step("a concurrent edit shows the conflict and keeps the input", async () => {
  await details("relay").getByRole("button", { name: "Edit" }).click();
  const edit = dialog("Edit relay");
  await edit.getByLabel("Description").fill("Backups of the world");
  await api("PATCH", `/tenants/${slug}/nodes/relay`, { tags: ["db", "eu", "nightly"] });
  await page.keyboard.press("Enter");
  await edit.getByText("Tags changed to “⁨db eu nightly⁩”.").waitFor();
  await shot("node-clash");
  assert.equal(await refused(edit, "412"), "revision_mismatch");
  await until(async () => assert.equal(await edit.getByLabel("Description").inputValue(), "Backups of the world"));
  await until(async () => assert.equal(await edit.getByLabel("Tags").inputValue(), "db eu nightly"));
  await page.keyboard.press("Enter");
  await edit.waitFor({ state: "detached" });
  await details("relay").locator("dl").getByText("Backups of the world").waitFor();
  await details("relay").locator("dl").getByText("nightly", { exact: true }).waitFor();
});

step("Ctrl-K finds a machine by its description", async () => {
  await page.goto(`${controller.url}#/`);
  await page.reload();
  await title("Machines").waitFor();
  await page.keyboard.press("Control+k");
  await page.keyboard.type("world relay");
  await dialog("Go to").getByRole("option", { name: "relay" }).waitFor();
  await shot("goto");
  await page.keyboard.press("Enter");
  await details("relay").locator("dl").getByText("Backups of the world").waitFor();
});

step("a device's endpoints are edited", async () => {
  await details("relay").getByRole("button", { name: "Edit" }).click();
  await dialog("Edit relay").getByLabel("Endpoints").fill("10.1.1.1:51820 192.0.2.1:51820");
  await page.keyboard.press("Enter");
  await details("relay").locator("dl").getByText("10.1.1.1:51820, 192.0.2.1:51820").waitFor();
});

step("a duplicate name is rejected, and the dialog stays open", async () => {
  await details("relay").getByRole("button", { name: "Edit" }).click();
  await dialog("Edit relay").getByLabel("Name").fill("printer");
  await page.keyboard.press("Enter");
  assert.equal(await refused(dialog("Edit relay"), "409"), "node_exists");
  await page.keyboard.press("Escape");
});

step("a node is disabled and enabled again", async () => {
  await details("relay").getByRole("button", { name: "Disable" }).click();
  await dialog("Disable relay?").getByLabel("Reason").fill("lost");
  await shot("node-disable");
  await page.keyboard.press("Enter");
  await details("relay").getByRole("status").getByText("Disabled", { exact: true }).waitFor();
  await live(loggedEvent("relay disabled").getByText("“lost”"));
  await shot("node-disabled");
  await details("relay").getByRole("button", { name: "Disable for another reason" }).click();
  await dialog("Disable relay?").getByLabel("Reason").fill("stolen");
  await page.keyboard.press("Enter");
  await live(loggedEvent("relay disabled").getByText("“stolen”"));
  await details("relay").getByRole("button", { name: "Enable" }).click();
  await dialog("Enable relay?").getByRole("button", { name: "Enable machine" }).click();
  const result = page.getByRole("status", { name: "Result" });
  for (const reason of ["lost", "stolen"]) await result.getByText(`reason: ${reason}`).waitFor();
  await shot("node-enabled");
  await result.getByRole("button", { name: "Dismiss" }).click();
  await details("relay").getByRole("status").getByText("Unknown: no agent").waitFor();
  await live(loggedEvent("relay enabled"));
});

step("a new device gets a QR code and a file, and its private key is never sent", async () => {
  const bodies = [];
  const note = (request) => bodies.push(request.postData() ?? "");
  page.on("request", note);
  await page.goto(`${controller.url}#/${slug}/prod`);
  await page.getByRole("button", { name: "Add device" }).click();
  await dialog("Add a device to prod").getByLabel("Name").fill("phone");
  await shot("device-add");
  await page.keyboard.press("Enter");
  const settings = dialog("Configuration of phone");
  await settings.getByRole("img", { name: "QR code with the configuration of phone" }).waitFor();
  const text = await settings.locator("code").textContent();
  const [, privateKey = ""] = /^PrivateKey = (\S{43}=)$/m.exec(text) ?? [];
  const { items } = await api("GET", `/tenants/${slug}/nodes`);
  const { ipv4, ipv6, wgPublicKey } = items.find(({ name }) => name === "phone");
  assert.equal(publicHalf(privateKey), wgPublicKey);
  const sections = text.trimEnd().split("\n\n");
  assert.equal(
    sections[0],
    `# phone in prod of ${slug}. Regenerate this file after adding machines.
[Interface]
PrivateKey = ${privateKey}
Address = ${ipv4}/24, ${ipv6}/64`,
  );
  assert.deepEqual(
    sections.slice(1).map((section) => section.split("\n").filter((line) => /^#|^Endpoint/.test(line))),
    [["# printer"], ["# relay", "Endpoint = 10.1.1.1:51820"]],
  );
  await shot("device");
  const [download] = await Promise.all([
    page.waitForEvent("download"),
    settings.getByRole("button", { name: "Download phone.conf" }).click(),
  ]);
  assert.equal(download.suggestedFilename(), "phone.conf");
  assert.equal(readFileSync(await download.path(), "utf8"), text);
  page.off("request", note);
  assert(bodies.some((body) => body.includes(wgPublicKey)) && !bodies.some((body) => body.includes(privateKey)));
  await settings.getByRole("button", { name: "Done" }).click();
  await live(loggedEvent("phone added to prod"));
});

step("a device's configuration can be shown again, without its private key", async () => {
  await page.goto(`${controller.url}#/${slug}`);
  await page.getByRole("row").getByRole("link", { name: "phone" }).click();
  await details("phone").getByRole("button", { name: "Show configuration" }).click();
  const settings = dialog("Configuration of phone");
  await settings.getByText(/^PrivateKey = \(the private key for \S{43}=\)$/m).waitFor();
  assert.equal(await settings.getByRole("img").count(), 0, "no QR code without a key");
  await shot("device-again");
  await page.keyboard.press("Escape");
});

step("a new peer outdates the file of a phone, and a new key gives it a current one", async () => {
  const read = () => api("GET", `/tenants/${slug}/nodes/phone`);
  await details("phone").getByText("Current", { exact: true }).waitFor();
  await api("POST", `/tenants/${slug}/nodes`, { cvlan: "prod", name: "scanner", wgPublicKey: wgKey() });
  await details("phone").getByRole("status").getByText("Configuration outdated").waitFor();
  await details("phone").getByRole("button", { name: "New key" }).click();
  await dialog("Issue a new key for phone?").getByRole("button", { name: "Replace the key" }).click();
  const settings = dialog("Configuration of phone");
  await settings.getByRole("img", { name: "QR code with the configuration of phone" }).waitFor();
  const text = await settings.locator("code").textContent();
  assert.match(text, /^# scanner$/m);
  assert.equal(publicHalf(/^PrivateKey = (\S+)$/m.exec(text)[1]), (await read()).wgPublicKey);
  await settings.getByRole("button", { name: "Done" }).click();
  await details("phone").getByText("Current", { exact: true }).waitFor();

  await api("PATCH", `/tenants/${slug}/nodes/scanner`, { status: "disabled" });
  await details("phone").getByText("Outdated: peers", { exact: true }).waitFor();
  await details("phone").getByRole("button", { name: "Show configuration" }).click();
  await settings.getByRole("button", { name: "Mark as current" }).click();
  await settings.getByRole("button", { name: "Marked as current" }).waitFor();
  await settings.getByRole("button", { name: "Done" }).click();
  await details("phone").getByText("Current", { exact: true }).waitFor();
});

/** Logs in a new user with this role, in a separate browser context. */
async function loginAs(role) {
  const password = "correct horse battery";
  await api("POST", `/tenants/${slug}/users`, { name: role, role, password });
  const context = await contextNew();
  const theirs = await context.newPage();
  await login(theirs, role, password, slug);
  return theirs;
}

step("a user without the event stream sees their own changes immediately", async () => {
  const theirs = await loginAs("member");
  await theirs.getByRole("row").getByRole("link", { name: "printer" }).click();
  await details("printer", theirs).getByRole("button", { name: "Edit" }).click();
  await theirs.getByRole("dialog").getByLabel("Name").fill("plotter");
  await theirs.keyboard.press("Enter");
  await theirs.getByRole("dialog").waitFor({ state: "detached" });
  await live(details("plotter", theirs));
  await theirs.context().close();
});

step("a read-only user has no edit buttons", async () => {
  const theirs = await loginAs("readonly");
  await theirs.getByRole("row").getByRole("link", { name: "plotter" }).click();
  await details("plotter", theirs).waitFor();
  assert.equal(await theirs.getByRole("button", { name: /Edit|Disable|Enable|Delete|Add|New key/ }).count(), 0);
  await theirs.context().close();
});

step("a browser without X25519 asks for a public key; a large configuration has no QR code", async () => {
  const items = Array.from({ length: 30 }, (_, at) => ({ cvlan: "prod", name: `m-${at}`, wgPublicKey: wgKey() }));
  await api("POST", `/tenants/${slug}/nodes:bulk`, { items });
  await page.goto(`${controller.url}#/${slug}/prod`);
  await page.getByRole("button", { name: "Add device" }).click();
  await dialog("Add a device to prod").getByLabel("Name").fill("tablet");
  await page.keyboard.press("Enter");
  const settings = dialog("Configuration of tablet");
  await settings.getByText("With 33 other machines, the configuration is too long for a QR code").waitFor();
  await shot("device-many");
  await settings.getByRole("button", { name: "Done" }).click();

  await page.evaluate(() => {
    crypto.subtle.generateKey = () => Promise.reject(new DOMException("", "NotSupportedError"));
  });
  await page.getByRole("button", { name: "Add device" }).click();
  const add = dialog("Add a device to prod");
  await add.getByText("This browser cannot generate WireGuard keys").waitFor();
  await add.getByLabel("Name").fill("router");
  await until(async () =>
    assert(await add.getByRole("button", { name: "Add device" }).isDisabled(), "not without a key"),
  );
  await add.getByLabel("Public key").fill("abc");
  await page.keyboard.press("Enter");
  assert.equal(await refused(add, "400"), "wg_key_invalid");
  await shot("device-key");
  const own = wgKey();
  await add.getByLabel("Public key").fill(own);
  await page.keyboard.press("Enter");
  await dialog("Configuration of router").getByText(`PrivateKey = (the private key for ${own})`).waitFor();
  await page.keyboard.press("Escape");
});

step("such a browser replaces a key with one that the user enters", async () => {
  await page.goto(`${controller.url}#/${slug}/prod/router`);
  await details("router").getByRole("button", { name: "New key" }).click();
  const own = wgKey();
  await dialog("Issue a new key for router?").getByLabel("Public key").fill(own);
  await shot("device-own-key");
  await page.keyboard.press("Enter");
  await dialog("Configuration of router").getByText(`PrivateKey = (the private key for ${own})`).waitFor();
  await page.keyboard.press("Escape");
});

step("nothing scrolls horizontally, in light mode or on a phone", async () => {
  // The reload restores key generation.
  await page.reload();
  for (const [scheme, width, height] of [
    ["light", 1440, 900],
    ["dark", 390, 844],
  ]) {
    await page.emulateMedia({ colorScheme: scheme });
    await page.setViewportSize({ width, height });
    await page.goto(`${controller.url}#/${slug}/prod/relay`);
    await details("relay").getByRole("button", { name: "Edit" }).waitFor();
    await fitsWidth("the node");
    await shot(`node-${scheme}-${width}`);
    await details("relay").getByRole("button", { name: "Edit" }).click();
    await fitsWidth("its form");
    await shot(`node-edit-${scheme}-${width}`);
    await page.keyboard.press("Escape");
    await page.goto(`${controller.url}#/${slug}/prod`);
    await page.getByRole("button", { name: "Add device" }).click();
    await fitsWidth("a new device");
    await shot(`device-add-${scheme}-${width}`);
    await page.keyboard.press("Escape");
  }
});

step("the browser logged no errors or blocked requests", () => {
  assert.deepEqual(browserErrors, []);
});
