/** A network's range fills up, is widened, and is then moved. */
import assert from "node:assert/strict";
import { axeCheck } from "./axe.mjs";
import { api, controller, live, logIn, menu, page, run, shot, step, wgKey } from "./stage.mjs";

const slug = `range-${run}`;
const tenant = `/tenants/${slug}`;

const banner = () => page.getByRole("region", { name: "Address range of office" });
const dialog = () => page.getByRole("dialog", { name: "Address range of office" });
const button = (name, of = dialog()) => of.getByRole("button", { name, exact: true });
const address = async () => (await api("GET", `${tenant}/nodes/m0`)).ipv4;
const nodeAdd = (number) =>
  api("POST", `${tenant}/nodes`, { cvlan: "office", name: `m${number}`, wgPublicKey: wgKey() });

step("the Machines page, the menu and the Networks page warn from 80 %", async () => {
  await api("POST", "/tenants", { slug });
  await api("POST", `${tenant}/cvlans`, { name: "office", ipv4Cidr: "10.92.0.0/28" });
  await api("POST", `${tenant}/cvlans`, { name: "lab", ipv4Cidr: "10.92.1.0/24" });
  for (let number = 0; number < 9; number += 1) await nodeAdd(number);
  await page.goto(`${controller.url}#/${slug}`);
  await logIn(page, controller.user, controller.password);
  await page.getByRole("link", { name: "m8" }).waitFor();
  assert.equal(await banner().count(), 0);

  await nodeAdd(9);
  await live(banner().getByText("10 of 12 addresses in use"));
  await menu("Networks").getByRole("img", { name: "office: The address range is almost full" }).click();
  await page.getByRole("listitem").filter({ hasText: "office" }).getByText("almost full").waitFor();
  await axeCheck(page, "range-warning", shot);
});

step("a wider range applies at once, and keeps the addresses", async () => {
  const before = await address();
  await page.getByRole("link", { name: "office", exact: true }).click();
  await button("Widen…", banner()).click();
  assert.equal(await dialog().getByLabel("IPv4 range").inputValue(), "10.92.0.0/26");
  await button("Change range").click();
  await live(page.getByText("10 of 58 addresses in use"));
  assert.deepEqual([await banner().count(), await address()], [0, before]);
});

step("an overlap is refused with its cause, and another range needs a confirmed plan", async () => {
  const before = await address();
  await dialog().waitFor({ state: "detached" });
  await button("Change range", page).click();
  await dialog().getByLabel("IPv4 range").fill("10.92.0.0/22");
  await button("Change range").click();
  await dialog()
    .getByRole("alert")
    .getByText(/\blab\b/)
    .waitFor();

  await dialog().getByLabel("IPv4 range").fill("10.93.0.0/24");
  await button("Change range").click();
  await dialog().getByRole("region", { name: "Planned changes" }).waitFor();
  await axeCheck(page, "range-plan", shot);

  // An edit discards the plan.
  await dialog().getByLabel("IPv4 range").fill("10.94.0.0/24");
  await button("Change range").click();
  await button("Renumber the machines").waitFor();
  assert(await button("Renumber the machines").isDisabled());
  assert.equal(await address(), before);
  await dialog().getByLabel("I have reviewed the plan").check();
  await button("Renumber the machines").click();
  await dialog().waitFor({ state: "detached" });

  await menu("Machines").click();
  await live(page.getByRole("cell", { name: before.replace("10.92.", "10.94."), exact: true }));
});

const form = () => page.getByRole("dialog");

/** The request is refused with the names of the controls, until any range is allowed. */
async function submitWithAnyRange(action) {
  await button(action, form()).click();
  await form().getByRole("alert").getByText("tick “Allow any range”").waitFor();
  await form().getByLabel("Allow any range").check();
  await shot(`any-range-${action}`);
  await button(action, form()).click();
}

async function expectApps(name, range) {
  await form().waitFor({ state: "detached" });
  const { apps, ipv4Cidr } = await api("GET", `${tenant}/cvlans/${name}`);
  assert.equal(apps, true);
  assert.match(ipv4Cidr, range);
}

step("apps are accepted in another range only on request", async () => {
  await page.goto(`${controller.url}#/${slug}/office`);
  await button("Change self-service and approval", page).click();
  await form().getByLabel("Tailscale apps (preview)").check();
  await submitWithAnyRange("Save");
  await expectApps("office", /^10\.94\./);

  await menu("Networks").click();
  await button("New network", page).click();
  await form().getByLabel("Name").fill("guests");
  await form().getByLabel("IPv4 range").fill("10.95.0.0/24");
  await form().getByLabel("Tailscale apps (preview)").check();
  await submitWithAnyRange("Create network");
  await expectApps("guests", /^10\.95\./);
});

step("a network moves into the range of the apps, and out of it again", async () => {
  const confirm = async () => {
    await form().getByLabel("I have reviewed the plan").check();
    await button("Renumber the machines", form()).click();
  };
  await api("POST", `${tenant}/nodes`, { cvlan: "lab", name: "bench", wgPublicKey: wgKey() });
  await page.goto(`${controller.url}#/${slug}/lab`);
  await page.getByText("10.92.1.0/24").first().waitFor();
  await button("Change range", page).click();
  await form().getByLabel("Choose ranges for Tailscale apps").check();
  await button("Change range", form()).click();
  await confirm();
  await expectApps("lab", /^100\./);

  await button("Change range", page).click();
  await form().getByLabel("IPv4 range").fill("10.96.0.0/24");
  await submitWithAnyRange("Change range");
  await confirm();
  await expectApps("lab", /^10\.96\./);
});
