/** Describing, disabling and enabling access rules and SSH rules. */
import assert from "node:assert/strict";
import { axeCheck } from "./axe.mjs";
import { api, browserErrors, controller, loggedEvent, logIn, page, run, shot, step, watchEvents } from "./stage.mjs";

const slug = `switch-${run}`;
const path = `/tenants/${slug}`;
const TEXT = '<b>Orders</b> & "stock"';

async function submit(button, action, fields = {}) {
  await page.getByRole("button", { name: button }).click();
  const form = page.getByRole("form", { name: action });
  for (const [label, value] of Object.entries(fields)) await form.getByLabel(label, { exact: true }).fill(value);
  await form.getByRole("button", { name: action }).click();
  await form.waitFor({ state: "detached" });
}

watchEvents();

step("a tenant with a rule of each kind", async () => {
  await page.goto(controller.url);
  await api("POST", "/tenants", { slug });
  await api("POST", `${path}/cvlans`, { name: "prod" });
  const rule = { name: "ops", from: ["any"], to: ["any"] };
  await api("PUT", `${path}/policy`, {
    rules: [{ ...rule, allow: ["all"] }],
    ssh: { items: [{ ...rule, as: ["root"] }] },
  });
  await logIn(page, controller.user, controller.password);
});

for (const tab of ["rules", "ssh"]) {
  step(`${tab}: a disabled rule stays disabled through an edit`, async () => {
    const stored = async () => {
      const { rules, ssh } = await api("GET", `${path}/policy`);
      const [{ disabled, description }] = tab === "ssh" ? ssh.items : rules;
      return [disabled, description];
    };
    await page.goto(`${controller.url}#/${slug}/~access?show=${tab}`);
    await submit("Disable ops", "Disable ops", { Reason: `audit of ${tab}` });
    await loggedEvent(`audit of ${tab}`).waitFor();

    await submit("Edit ops", "Save", { Name: "admins", Description: TEXT });
    assert.deepEqual(await stored(), [true, TEXT]);
    await page.getByRole("listitem").filter({ hasText: TEXT }).getByText("Disabled", { exact: true }).waitFor();
    await axeCheck(page, `disabled-${tab}`, shot);

    await submit("Enable admins", "Enable admins");
    await submit("Edit admins", "Save", { Description: "" });
    assert.deepEqual(await stored(), [undefined, undefined]);
  });
}

step("the browser logged no errors or blocked requests", () => {
  assert.deepEqual(browserErrors, []);
});
