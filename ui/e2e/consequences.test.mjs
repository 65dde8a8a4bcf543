/** Delete dialogs show the controller's list of consequences, and rules name what is deleted. */
import assert from "node:assert/strict";
import { axeCheck } from "./axe.mjs";
import { api, browserErrors, controller, live, logIn, origin, page, run, shot, step, wgKey } from "./stage.mjs";
import { until } from "./wait.mjs";

const slug = `effects-${run}`;
const tenant = `/tenants/${slug}`;
const notFound = [];

step("the deletion of a machine names its rules and groups, and the rule keeps its name", async () => {
  await page.goto(`${controller.url}#/${slug}/prod/db`);
  await api("POST", "/tenants", { slug });
  await api("POST", `${tenant}/cvlans`, { name: "prod" });
  await api("POST", `${tenant}/nodes`, { cvlan: "prod", name: "db", wgPublicKey: wgKey() });
  await api("POST", `${tenant}/groups`, { name: "data", nodes: ["db"] });
  const rule = { name: "db-closed", deny: ["all"], from: ["any"], to: ["node:db"] };
  await api("PATCH", `${tenant}/policy`, { setRules: [rule] });
  await logIn(page, controller.user, controller.password);
  await page.getByRole("region", { name: "Machine db" }).getByRole("button", { name: "Delete" }).click();
  page.on("response", (response) => response.status() === 404 && notFound.push(response.url()));
  const dialog = page.getByRole("dialog", { name: "Delete db?" });
  await dialog.getByText("Rule db-closed (deny) refers to node:db").waitFor();
  await dialog.getByText("Group data loses db.").waitFor();
  await dialog.getByRole("button", { name: "Delete machine" }).click();
  await dialog.waitFor({ state: "detached" });
  await page.goto(`${controller.url}#/${slug}/~access`);
  await live(page.getByRole("listitem").filter({ hasText: "may not reach db (deleted)" }));
});

step("the deletion of a user offers to revoke the user's API key", async () => {
  const ada = { name: "ada", password: "correct horse battery" };
  await api("POST", `${tenant}/users`, { ...ada, role: "tenantadmin" });
  const login = await page.request.post(`${origin}/api/v1/auth/login`, { data: { ...ada, tenant: slug } });
  const headers = { Authorization: `Bearer ${(await login.json()).accessToken}` };
  await page.request.post(`${origin}/api/v1${tenant}/api-keys`, { headers, data: { name: "ci", role: "member" } });
  await page.goto(`${controller.url}#/${slug}/~users`);
  await page.getByRole("button", { name: "Delete ada" }).click();
  const dialog = page.getByRole("dialog", { name: "Delete ada?" });
  await dialog.getByText("API key ci (member)").waitFor();
  await axeCheck(page, "user-consequences", shot);
  await dialog.getByRole("checkbox").check();
  await dialog.getByRole("button", { name: "Delete user" }).click();
  await dialog.waitFor({ state: "detached" });
  await until(async () => assert.deepEqual((await api("GET", `${tenant}/users`)).items, []));
  assert.deepEqual((await api("GET", `${tenant}/api-keys`)).items, []);
});

step("the browser logged no errors or blocked requests", () => {
  // The open page of a machine reads its data once more when the machine is deleted.
  const unexpected = notFound.filter((url) => !/\/policy\/who\?|\/nodes\/[^/]+$/.test(url));
  const others = browserErrors.filter((text) => !text.includes("status of 404"));
  assert.deepEqual([...unexpected, ...others], []);
});
