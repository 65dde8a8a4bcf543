/** Single sign-on at a real OIDC provider, a basic user's own machines, and TOTP. */
import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { after } from "node:test";
import { agentStart } from "./agent.mjs";
import { axeCheck } from "./axe.mjs";
import { freePort } from "./controller.mjs";
import { startProvider } from "./provider.mjs";
import {
  api,
  browserErrors,
  contextNew,
  controller,
  fitsWidth,
  live,
  logIn,
  loginSubmit,
  origin,
  page,
  run,
  shot,
  step,
  title,
  wgKey,
} from "./stage.mjs";
import { vrouterStart } from "./vrouter.mjs";
import { until } from "./wait.mjs";

const slug = `sso-${run}`;
const tenant = `/tenants/${slug}`;
const password = "correct horse battery";
const STATE = "0123456789abcdefghijkl";

let provider;
let vrouter;
let agent;
let local;
let recoveryCodes;
/** The API requests of the basic user. */
const requests = [];

after(async () => {
  provider?.stop();
  await agent?.stop();
  await vrouter?.stop();
});

const button = (name, of = page) => of.getByRole("button", { name, exact: true });
const row = (name) => page.getByRole("list", { name: "My machines" }).getByRole("listitem").filter({ hasText: name });
const sent = (path) => requests.filter(({ url }) => url.pathname === `/api/v1${path}`);
const decode = (code) => JSON.parse(Buffer.from(code, "base64url"));

function joinUrl(params) {
  const key = Buffer.from(wgKey(), "base64").toString("base64url");
  return `${controller.url}#/join?${new URLSearchParams({ key, name: "Adas-Laptop.local", tenant: slug, ...params })}`;
}

/** RFC 6238, with the secret in base32. */
function totpCode(secret) {
  const bits = [...secret].map((c) => "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567".indexOf(c).toString(2).padStart(5, "0"));
  const key = Buffer.from(
    bits
      .join("")
      .match(/.{8}/g)
      .map((byte) => Number.parseInt(byte, 2)),
  );
  const counter = Buffer.alloc(8);
  counter.writeBigUInt64BE(BigInt(Math.floor(Date.now() / 30_000)));
  const mac = createHmac("sha1", key).update(counter).digest();
  return String((mac.readUInt32BE(mac[19] & 15) & 0x7fffffff) % 1e6).padStart(6, "0");
}

step("a user logs in at the provider, and returns to the requested page without the grant", async () => {
  provider = await startProvider();
  provider.setAccount("sub-ada", { preferred_username: "<b>Ada</b>", name: "<b>Ada</b>" });
  await api("POST", "/tenants", { slug });
  await api("POST", `${tenant}/cvlans`, { name: "office", ipv4Cidr: "10.77.0.0/24" });
  const { issuer, clientId, clientSecret } = provider;
  const settings = { name: "corp", issuer, clientId, clientSecret, webUrl: origin, allowsPrivateAddresses: true };
  await api("POST", `${tenant}/providers`, settings);
  const { joinToken } = await api("POST", "/vrouters", { name: `edge-${run}` });
  vrouter = vrouterStart(joinToken, `127.0.0.1:${await freePort()}`);

  page.on("request", (request) => {
    const url = new URL(request.url());
    if (url.pathname.startsWith("/api/")) requests.push({ url, body: request.postData() ?? "" });
  });
  const link = `${controller.url}#/~my-machines?tenant=${slug}`;
  await page.goto(link);
  await button("Log in with corp").waitFor();
  assert.equal(await page.getByLabel("Password").count(), 0);
  await axeCheck(page, "sso-login", shot);
  await button("Log in with corp").click();
  await page.getByLabel("Account").fill("sub-ada");
  await button("Sign in").click();
  await page.getByText("No network lets users add their own machines yet.").waitFor();
  await shot("sso-empty");
  assert.equal(page.url(), link);
  const { entries } = await (await page.context().newCDPSession(page)).send("Page.getNavigationHistory");
  assert.deepEqual(
    entries.filter(({ url }) => url.includes("grant=")),
    [],
  );
});

step("a slow list of providers neither withholds the password form nor replaces it while in use", async () => {
  const tab = await (await contextNew()).newPage();
  const requested = new Promise((resolve) => tab.route("**/auth/providers?*", resolve));
  await tab.goto(`${controller.url}#/${slug}`);
  await tab.getByLabel("Password").fill(password);
  await (await requested).continue();
  await button("Log in with corp", tab).waitFor();
  assert.equal(await tab.getByLabel("Password").inputValue(), password);
  await tab.close();
});

step("markup in a claim creates no element, and the account has no password", async () => {
  const [{ name }] = (await api("GET", `${tenant}/users`)).items;
  await page.getByRole("button", { name: /^Account:/ }).click();
  const menu = page.getByRole("dialog", { name: "Account" });
  assert.equal(await menu.locator("bdi").textContent(), name);
  assert.equal(await page.locator("b").count(), 0);
  assert.equal(await menu.getByRole("button", { name: /password|factor/ }).count(), 0);
  await menu.getByRole("link", { name: "My machines" }).click();
});

step("the link of cvlancli join needs a click, and enrols the machine as the user's", async () => {
  await api("PATCH", `${tenant}/cvlans/office`, { selfService: true, approval: "users" });
  await api("POST", `${tenant}/cvlans`, { name: "lab", ipv4Cidr: "10.78.0.0/24" });
  await api("PATCH", `${tenant}/cvlans/lab`, { selfService: true });
  await page.goto(joinUrl({ port: "8080/x", state: STATE }));
  await title("This link is invalid").waitFor();

  agent = await agentStart("laptop");
  await agent.join(origin, slug, async (link) => {
    await page.goto(link);
    await page.getByLabel("Name").fill("laptop");
    await page.getByLabel("Network").selectOption("office");
    await page.getByText("An administrator has to approve it").waitFor();
    await axeCheck(page, "sso-join", shot);
    assert.equal(sent("/me/join").length, 0);
    await button("Add machine").click();
    await page.waitForURL((url) => url.protocol === "http:");
    await shot("sso-joined");
  });
  await until(() => api("GET", `${tenant}/nodes/laptop`));
  await page.goto(`${controller.url}#/~my-machines`);
  await row("laptop").filter({ hasText: "office" }).getByText("Awaiting approval").waitFor();
  await api("DELETE", `${tenant}/nodes/laptop`);
  await agent.stop();
});

step("without a listener the page shows the code, with a warning", async () => {
  await page.goto(joinUrl({}));
  assert.equal(await page.getByLabel("Name").inputValue(), "adas-laptop");
  await button("Add machine").click();
  await page.getByRole("alert").getByText("Never send this code to anybody").waitFor();
  assert.match(decode(await page.locator("pre").textContent()).token, /^cvj_/);
  await shot("sso-paste");
});

step("a phone gets a QR code, and its private key stays in the browser", async () => {
  await until(async () => assert.equal((await api("GET", `/vrouters/edge-${run}`)).state, "joined"));
  await api("PUT", `${tenant}/cvlans/office/gateway`, { vrouters: [`edge-${run}`] });
  await until(async () => assert((await api("GET", `${tenant}/gateways`)).items[0].wgPublicKey));
  await page.goto(`${controller.url}#/~my-machines`);
  await page.reload();
  await page.getByText(`cvlancli join ${origin} --tenant ${slug} --forward-trusted-only`).waitFor();
  await page.getByText("A phone or tablet, with").click();
  await button("Add a phone").click();
  await page.getByLabel("Name").fill("phone");
  await page.getByLabel("Omit DNS").check();
  await button("Add phone").click();
  await page.getByRole("img", { name: "QR code with the configuration of phone" }).waitFor();
  await shot("sso-phone");
  const [download] = await Promise.all([page.waitForEvent("download"), button("Download the file").click()]);
  const config = Buffer.concat(await (await download.createReadStream()).toArray()).toString();
  const [, privateKey] = /^PrivateKey = (\S{44})$/m.exec(config);
  assert(!requests.some(({ body }) => body.includes(privateKey)));
  assert.doesNotMatch(config, /^DNS/m);
  await button("Done").click();
  await row("phone").getByText("Awaiting approval").waitFor();
  await axeCheck(page, "sso-machines", shot);
  await page.setViewportSize({ width: 390, height: 844 });
  await fitsWidth("my machines");
});

step("a renewal needs a new login at the provider, and extends the key", async () => {
  const expiry = async () => Date.parse((await api("GET", `${tenant}/nodes/phone`)).keyExpiresAt);
  const before = await expiry();
  const admin = await (await contextNew()).newPage();
  await admin.goto(controller.url);
  await logIn(admin, controller.user, controller.password);
  await title("Machines", admin).waitFor();
  await admin.goto(`${controller.url}#/${slug}/office/phone`);
  await admin.getByText(/^(28|29|30) days left$/).waitFor();
  await api("PATCH", `${tenant}/providers/corp`, { lifetimeDays: 90 });
  await button("Renew phone").click();
  await button("Renew key").waitFor();
  assert.equal(sent("/auth/redeem").length, 2);
  await shot("sso-renew");
  await button("Renew key").click();
  await title("phone is renewed").waitFor();
  assert((await expiry()) - before > 58 * 86_400_000);
  await live(admin.getByText(/^(88|89|90) days left$/));
  await shot("key-expiry", admin);
  await admin.close();
});

step("the link of an SSH check needs a new authentication at the provider, and then a click", async () => {
  const { id } = await api("POST", `${tenant}/nodes/phone/approve`);
  await page.goto(`${controller.url}#/verify?node=${id}&tenant=${slug}`);
  await title("Allow SSH from phone?").waitFor();
  await button("Log in with corp to confirm").click();
  await button("Sign in").waitFor();
  await page.getByLabel("Account").fill("sub-ada");
  await button("Sign in").click();
  await title("Allow SSH from phone?").waitFor();
  assert.equal(sent(`/me/nodes/${id}/verify`).length, 0);
  await button("Confirm").click();
  await title("phone is confirmed").waitFor();
});

step("a basic user removes a lost machine, and has made no forbidden request on any page", async () => {
  await page.goto(`${controller.url}#/${slug}/~users?at=1m`);
  await button("Remove phone").click();
  await page.getByRole("dialog").getByLabel("It was lost or stolen").check();
  await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  await page.getByText("You have no machines yet.").waitFor();
  assert(requests.some(({ url }) => url.searchParams.get("lost") === "true"));
  const others = requests.filter(
    ({ url }) => !/^\/api\/v1\/(me|auth)\//.test(url.pathname) || url.searchParams.has("at"),
  );
  assert.deepEqual(others, []);
  assert.deepEqual(
    browserErrors.filter((error) => !error.startsWith("request to http://127.0.0.1:")),
    [],
  );
});

step("while the provider is down, its login says so, and a password works", async () => {
  await api("POST", `${tenant}/users`, { name: "bob", role: "member", password });
  await api("PUT", `${tenant}/totp`, { roles: ["member"] });
  provider.setDown(true);
  // A provider that was never used has no cached discovery document.
  const { issuer, clientId, clientSecret } = provider;
  const settings = { issuer: `${issuer}/down`, clientId, clientSecret, webUrl: origin, allowsPrivateAddresses: true };
  await api("POST", `${tenant}/providers`, { name: "down", ...settings });
  local = await (await contextNew()).newPage();
  await local.goto(`${controller.url}#/${slug}`);
  await button("Log in with down", local).click();
  await title("Login failed", local).waitFor();
  await local.getByText("issuer_unreachable").waitFor();
  await shot("sso-down", local);
  await local.goBack();
  await button("Use a password or another tenant", local).click();
  await shot("sso-password", local);
  await logIn(local, "bob", password, slug);
  await title("Two-factor authentication required", local).waitFor();
});

step("a role that requires TOTP enrols first, and then logs in with a recovery code", async () => {
  await shot("totp-required", local);
  await button("Set up", local).click();
  const dialog = local.getByRole("dialog");
  await dialog.getByRole("img", { name: "QR code for an authenticator app" }).waitFor();
  await axeCheck(local, "totp-enrol", (name) => shot(name, local));
  await dialog.getByLabel("Your password").fill(password);
  await dialog.getByLabel("Code", { exact: true }).fill(totpCode(await dialog.locator("code").textContent()));
  await local.keyboard.press("Enter");
  recoveryCodes = (await dialog.locator("pre").textContent()).split("\n");
  await shot("totp-recovery", local);
  await button("Done", local).click();
  await title("Machines", local).waitFor();

  await button("Log out", local).click();
  await button("Use a password or another tenant", local).click();
  await loginSubmit(local, "bob", password, slug);
  await local.getByLabel("Authentication code").fill("not a code");
  await local.keyboard.press("Enter");
  await local.getByRole("alert").getByText("totp_code_invalid").waitFor();
  await shot("totp-login", local);
  await local.getByLabel("Authentication code").fill(recoveryCodes[0]);
  await local.keyboard.press("Enter");
  await title("Machines", local).waitFor();
});

step("a member reaches their own machines and their second factor from the account menu", async () => {
  await local.getByRole("button", { name: /^Account:/ }).click();
  await shot("account-menu", local);
  await local.getByRole("link", { name: "My machines" }).click();
  await local.getByText("You have no machines yet.").waitFor();
  await local.getByRole("button", { name: /^Account:/ }).click();
  await button("Two-factor authentication", local).click();
  await local.getByText("You have 7 recovery codes left.").waitFor();
  await local.keyboard.press("Escape");
  await local.getByRole("link", { name: "All machines" }).click();
  await title("Machines", local).waitFor();
});

step("the link of an SSH check asks a logged-in user for the password and the second factor", async () => {
  const { id } = await api("POST", `${tenant}/nodes`, { cvlan: "office", name: "desk", wgPublicKey: wgKey() });
  await api("PATCH", `${tenant}/nodes/${id}`, { owner: "bob" });
  await local.goto(`${controller.url}#/verify?node=${id}&tenant=${slug}`);
  await title("Allow SSH from desk?", local).waitFor();
  await local.getByLabel("Password").fill(password);
  await button("Confirm", local).click();
  await local.getByLabel("Authentication code").fill(recoveryCodes[2]);
  await axeCheck(local, "ssh-verify", (name) => shot(name, local));
  await button("Confirm", local).click();
  await title("desk is confirmed", local).waitFor();
});

step("turning TOTP off ends the sessions, and this tab continues with a new one", async () => {
  await api("PUT", `${tenant}/totp`, { roles: [] });
  const dialog = local.getByRole("dialog");
  const open = async () => {
    await local.getByRole("button", { name: /^Account:/ }).click();
    await button("Two-factor authentication", local).click();
  };
  await open();
  await dialog.getByLabel("Your password").fill(password);
  await dialog.getByLabel("Authentication code").fill(recoveryCodes[1]);
  await button("Turn off", local).click();
  await dialog.waitFor({ state: "detached" });
  await open();
  await dialog.getByRole("img", { name: "QR code for an authenticator app" }).waitFor();
});
