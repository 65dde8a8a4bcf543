/** Secrets that are shown once survive everything except a deliberate close. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { axeCheck } from "./axe.mjs";
import { api, controller, logIn, page, run, shot, step, title, wgKey } from "./stage.mjs";

const slug = `secret-${run}`;
const ada = { name: "ada", role: "tenantadmin", password: "correct horse battery" };

const dialog = () => page.getByRole("dialog");
const button = (name) => dialog().getByRole("button", { name, exact: true });
const omit = (option) => dialog().getByText(option, { exact: true }).click();
const question = () => page.getByRole("alertdialog", { name: "Have you saved the secret?" });

/** Opens a form, submits it, and returns the text with the secret. */
async function create(path, opener, name) {
  await page.goto(`${controller.url}#/${path}`);
  await page.getByRole("main").getByRole("button", { name: opener }).first().click();
  if (name) await dialog().getByLabel("Name", { exact: true }).fill(name);
  await dialog().locator("[type=submit]").click();
  await button("Done").waitFor();
  return dialog().locator("pre code, dd code").first().textContent();
}

async function stillShown(secret) {
  await button("Done").waitFor();
  assert.equal(await dialog().locator("pre code, dd code").first().textContent(), secret);
}

step("a tenant with a network", async () => {
  await api("POST", "/tenants", { slug });
  await api("POST", `/tenants/${slug}/cvlans`, { name: "lab", ipv4Cidr: "10.77.0.0/24" });
  await api("POST", `/tenants/${slug}/nodes`, { cvlan: "lab", name: "printer", wgPublicKey: wgKey() });
  await api("POST", `/tenants/${slug}/users`, ada);
  await page.goto(controller.url);
  await logIn(page, controller.user, controller.password);
  await title("Machines").waitFor();
});

for (const [kind, ...form] of [
  ["a private key", `${slug}/lab`, "Add device", "phone"],
  ["a machine's token", `${slug}/lab`, "Add machine"],
  ["a password", `${slug}/~users`, "New user", "bob"],
  ["an API key", `${slug}/~api-keys`, "New API key", "ci"],
  ["a vrouter's token", "~vrouters", /^Add.* vrouter/, `edge-${run}`],
  ["a controller's token", "~cluster", "Add controller", `m-${run}`],
]) {
  step(`${kind}: Escape and the close button ask, and a click outside does nothing`, async () => {
    const secret = await create(...form);
    await page.mouse.click(2, 2);
    for (let presses = 0; presses < 4; presses += 1) await page.keyboard.press("Escape");
    await question().waitFor();
    await stillShown(secret);
    await button("Keep open").click();
    await question().waitFor({ state: "detached" });
    await button("Close").click();
    await question().waitFor();
    await page.keyboard.press("Enter");
    await question().waitFor({ state: "detached" });
    await stillShown(secret);
    await button("Close").click();
    await button("Close anyway").click();
    await dialog().waitFor({ state: "detached" });
  });
}

step("the dialog survives Back and the second half of a double click, and a reload asks first", async () => {
  const secret = await create(`${slug}/lab`, "Add machine");
  await page.goBack();
  await button("Done").dispatchEvent("click", { detail: 2 });
  await stillShown(secret);
  await page.keyboard.press("Escape");
  await axeCheck(page, "secret-question", shot);
  const asked = once(page, "dialog");
  await page.evaluate(() => void setTimeout(() => location.reload()));
  const [prompt] = await asked;
  assert.equal(prompt.type(), "beforeunload");
  await prompt.dismiss();
  await stillShown(secret);
  await button("Done").click();
  await dialog().waitFor({ state: "detached" });
});

step("a private key stays on the screen when its file fails to load", async () => {
  const file = /\/config\?/;
  const refuse = (route) => route.fulfill({ status: 409, json: { code: "test_refused", title: "Refused" } });
  await page.route(file, refuse);
  const key = await create(`${slug}/lab`, "Add device", "scanner");
  assert.match(key, /^\S{43}=$/);
  await button("Try again").click();
  await dialog().getByText("test_refused").waitFor();
  await stillShown(key);
  // The dialog retries by itself.
  await page.unroute(file, refuse);
  await dialog().getByText(`PrivateKey = ${key}`).waitFor();
  const config = await dialog().locator("pre code").textContent();
  await page.route(file, refuse);
  await omit("Both");
  await dialog().getByText("test_refused").waitFor();
  await dialog().getByText("This is the previous configuration").waitFor();
  await stillShown(config);
  await button("Done").click();
  await dialog().waitFor({ state: "detached" });
  await page.unroute(file, refuse);
});

step("a private key outlives the session, and nothing else of the tenant stays on the screen", async () => {
  await page.getByRole("button", { name: "Log out" }).click();
  await logIn(page, ada.name, ada.password, slug);
  await page.getByRole("banner").getByText("Live", { exact: true }).waitFor();
  const secret = await create(`${slug}/lab`, "Add device", "tablet");
  assert.match(secret, /PrivateKey = \S{43}=/);
  // The page tries to renew its session, and the controller rejects that.
  await Promise.all([
    page.waitForResponse((response) => response.url().endsWith("/auth/refresh") && response.status() === 401),
    api("DELETE", `/tenants/${slug}/users/${ada.name}`),
  ]);
  await dialog().getByText("Your session has ended").waitFor();
  await stillShown(secret);
  await omit("Both");
  await button("Try again").first().waitFor();
  await stillShown(secret);
  assert.equal(await page.locator("main, nav").count(), 0);
  await shot("secret-session-ended");
  await button("Done").click();
  await title("Log in to CVLAN").waitFor();
});
