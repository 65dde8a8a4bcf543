import assert from "node:assert/strict";
import { axeCheck } from "./axe.mjs";
import {
  api,
  contextNew,
  controller,
  live,
  logIn,
  origin,
  page,
  pageOpen,
  pagesOffered,
  run,
  shot,
  step,
} from "./stage.mjs";

const slug = `keys-${run}`;
const password = "correct horse battery";
let secret;

const keys = (name = slug, of = page) =>
  of.getByRole("region", { name: name ? `API keys of ${name}` : "Cluster-wide API keys" });
const line = (name, of = page) => keys(slug, of).getByRole("listitem").filter({ hasText: name });
const dialog = () => page.getByRole("dialog");
const withKey = (method, path, data) =>
  page.request.fetch(`${origin}/api/v1${path}`, { method, data, headers: { "X-API-Key": secret } });

step("a key is created with its role and lifetime, and works", async () => {
  await api("POST", "/tenants", { slug });
  await page.goto(`${controller.url}#/${slug}`);
  await logIn(page, controller.user, controller.password);
  await pageOpen("API keys");
  await keys().getByText("No API keys yet").waitFor();
  await keys().getByRole("button", { name: "New API key" }).click();
  await dialog().getByLabel("Name").fill("deploy");
  await dialog().getByText("tenantadmin").click();
  assert.equal(await dialog().getByLabel("Scope").inputValue(), "network");
  await dialog().getByLabel("Scope").selectOption("users");
  await dialog().getByText("30 days").click();
  await axeCheck(page, "api-key-create", shot);
  await dialog().getByRole("button", { name: "Create key" }).click();
  secret = await dialog().getByText(/^cvk_/).textContent();
  await axeCheck(page, "api-key-secret", shot);
  await dialog().getByRole("button", { name: "Done" }).click();
  await line("deploy")
    .getByText(/^(29|30) days left$/)
    .waitFor();
  await line("deploy").getByText(`created by ${controller.user}`).waitFor();
  assert.equal((await (await withKey("GET", "/me")).json()).role, "tenantadmin");
  await page.reload();
  await line("deploy").getByText("Last used").waitFor();
});

step("keys created by another session appear in the right list", async () => {
  await page.getByRole("banner").getByText("Live", { exact: true }).waitFor();
  await api("POST", "/api-keys", { name: `monitor-${run}`, role: "auditor", expiresInSeconds: 86_000 });
  await live(keys("").getByText(`monitor-${run}`));
  assert.equal(await line("monitor").count(), 0);
  await axeCheck(page, "api-keys", shot);
});

step("a tenant's auditor sees only that tenant's keys, without buttons; a member has no such page", async () => {
  for (const role of ["auditor", "member"]) {
    await api("POST", `/tenants/${slug}/users`, { name: role, role, password });
    const tab = await (await contextNew()).newPage();
    await tab.goto(`${controller.url}#/${slug}/~api-keys`);
    await logIn(tab, role, password, slug);
    await (role === "auditor" ? line("deploy", tab) : tab.getByText("Your role cannot view API keys")).waitFor();
    assert.equal((await pagesOffered(tab)).includes("API keys"), role === "auditor");
    assert.equal(await keys("", tab).count(), 0);
    assert.equal(await tab.getByRole("main").getByRole("button").count(), 0);
    await tab.close();
  }
});

step("deleting a key lists and deletes the user that it created", async () => {
  const users = `/tenants/${slug}/users`;
  assert.equal((await withKey("POST", users, { name: "heir", role: "tenantadmin", password })).status(), 201);
  await line("deploy").getByRole("button", { name: "Delete API key deploy" }).click();
  await dialog().getByRole("list", { name: "Consequences" }).getByText("user heir").waitFor();
  await dialog().getByRole("checkbox").check();
  await dialog().getByRole("button", { name: "Delete key" }).click();
  await dialog().waitFor({ state: "detached" });
  await line("deploy").waitFor({ state: "detached" });
  assert.deepEqual((await api("GET", users)).items.map(({ name }) => name).sort(), ["auditor", "member"]);
  assert.equal((await withKey("GET", "/me")).status(), 401);
});
