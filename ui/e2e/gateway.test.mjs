/** The life cycle of a vrouter and its gateway. */
import assert from "node:assert/strict";
import { after } from "node:test";
import { freePort } from "./controller.mjs";
import {
  api,
  browserErrors,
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
  watchEvents,
  wgKey,
} from "./stage.mjs";
import { vrouterStart } from "./vrouter.mjs";

const slug = `gw-${run}`;
const edge = `edge-${run}`;
const dialog = (name) => page.getByRole("dialog", { name });
const about = () => page.getByRole("region", { name: "About office" });
const line = () => page.getByRole("list", { name: "Vrouters" }).getByRole("listitem").filter({ hasText: edge }).first();

let vrouter;
let endpoint;

after(() => vrouter?.stop());

watchEvents();

step("a vrouter is added, and the page shows its token with the commands for its host", async () => {
  await page.goto(`${controller.url}#/~vrouters`);
  await logIn(page, controller.user, controller.password);
  const add = page.getByRole("button", { name: "Add vrouter" });
  await add.waitFor();
  await shot("vrouters-none");
  await add.click();
  await dialog("Add a vrouter").getByLabel("Name").fill(edge);
  await page.keyboard.press("Enter");
  const start = dialog(`Start ${edge}`);
  endpoint = `127.0.0.1:${await freePort()}`;
  await start.getByLabel("Address").fill(endpoint);
  await start.getByText(`CVLAN_ENDPOINT=${endpoint}`).waitFor();
  const [, token] = /CVLAN_JOIN_TOKEN=(\S+)/.exec(await start.locator("code").textContent());
  await shot("vrouter-token");
  vrouter = vrouterStart(token, endpoint);
  await start.getByText(`${edge} has joined.`).waitFor();
  await start.getByRole("button", { name: "Done" }).click();
  await line().getByText(endpoint).waitFor();
  await live(loggedEvent(`vrouter ${edge} joined at ${endpoint}`));
});

step("it hosts the gateway of a CVLAN", async () => {
  await api("POST", "/tenants", { slug });
  await api("POST", `/tenants/${slug}/cvlans`, { name: "office", ipv4Cidr: "10.77.0.0/24" });
  await api("POST", `/tenants/${slug}/nodes`, { cvlan: "office", name: "db", wgPublicKey: wgKey() });
  await page.goto(`${controller.url}#/${slug}/office`);
  await about().getByRole("button", { name: "Set gateway" }).click();
  await dialog("Gateway of office").getByLabel("Vrouter").selectOption(edge);
  await shot("gateway-set");
  await dialog("Gateway of office").getByRole("button", { name: "Set gateway" }).click();
  await live(about().getByText(endpoint).first());
  await about().getByText("0 devices behind it").waitFor();
  await about().getByText("No backup DNS: ").waitFor();
});

step("a phone has the gateway as its only peer, and is counted immediately", async () => {
  await page.getByRole("button", { name: "Add device" }).click();
  await dialog("Add a device to office").getByLabel("Name").fill("phone");
  await page.keyboard.press("Enter");
  const text = await dialog("Configuration of phone").locator("code").textContent();
  assert.deepEqual(text.match(/^Endpoint = .*$/gm), [`Endpoint = ${endpoint}`]);
  assert.match(text, /^DNS = 10\.77\.0\.254, office\.internal$/m);
  await dialog("Configuration of phone").getByText("Add a second vrouter, or omit DNS.").waitFor();
  await dialog("Configuration of phone").getByRole("button", { name: "Done" }).click();
  await live(about().getByText("1 device behind it"));
  await live(about().getByRole("region", { name: "Gateway" }).getByText("serves 1 device"));
});

step("a site is rejected on a gateway without VPP", async () => {
  await page.goto(`${controller.url}#/${slug}/~networks`);
  await page.getByRole("region", { name: "Sites" }).getByRole("button", { name: "New site" }).click();
  const add = dialog(`New site in ${slug}`);
  await add.getByLabel("Name").fill("berlin");
  await add.getByLabel("Public address of the site's router").fill("203.0.113.9");
  await add.getByLabel("Remote subnet").fill("10.99.0.0/24");
  await add.getByRole("button", { name: "Add site" }).click();
  await add.getByRole("alert").getByText("vrouter_without_vpp").waitFor();
  await shot("site-refused");
  await page.keyboard.press("Escape");
  await errorsExpected(/status of 409/);
});

step("an existing device switches to the gateway and back", async () => {
  await page.goto(`${controller.url}#/${slug}`);
  await page.getByRole("row").getByRole("link", { name: "db" }).click();
  const details = page.getByRole("region", { name: "Machine db" });
  for (const [action, back] of [
    ["Use the gateway", "Connect directly"],
    ["Connect directly", "Use the gateway"],
  ]) {
    await details.getByRole("button", { name: action }).click();
    await shot("gateway-use");
    await page.getByRole("dialog").getByRole("button", { name: action }).click();
    await live(details.getByRole("button", { name: back }));
  }
  await page.keyboard.press("Escape");
});

step("draining of a vrouter starts and stops", async () => {
  await page.goto(`${controller.url}#/~vrouters`);
  await line().getByRole("button", { name: edge, expanded: false }).click();
  for (const [open, action, then] of [
    ["Drain", "Drain vrouter", "draining: its gateways fail over"],
    ["Stop draining", "Stop draining", "joined"],
  ]) {
    await line().getByRole("button", { name: open, exact: true }).click();
    await shot("vrouter-drain");
    await page.getByRole("dialog").getByRole("button", { name: action }).click();
    await live(line().getByText(then));
  }
  await line().getByRole("button", { name: edge, expanded: true }).click();
});

step("nothing scrolls sideways in windows of any width", async () => {
  for (const [width, height] of [
    [1440, 900],
    [1100, 800],
    [390, 844],
  ]) {
    await page.setViewportSize({ width, height });
    await page.goto(`${controller.url}#/~vrouters`);
    await line().getByRole("button", { name: edge, expanded: false }).click();
    await line()
      .getByRole("link", { name: `${slug} / office` })
      .waitFor();
    await fitsWidth(`the vrouters at ${width}`);
    await shot(`vrouters-${width}`);
    await page.goto(`${controller.url}#/${slug}/office`);
    await about().getByText(endpoint).first().waitFor();
    await fitsWidth(`the gateway at ${width}`);
    await shot(`gateway-${width}`);
  }
  await page.setViewportSize({ width: 1440, height: 900 });
});

step("removing the gateway lists the devices that lose connectivity", async () => {
  await about().getByRole("button", { name: "Remove gateway" }).click();
  const unset = dialog("Remove the gateway of office?");
  await unset.getByText("Devices that lose their only path into the network: phone.").waitFor();
  await shot("gateway-unset");
  await unset.getByRole("button", { name: "Remove gateway" }).click();
  await live(about().getByRole("button", { name: "Set gateway" }));
  await live(loggedEvent("the gateway of CVLAN office was removed"));
});

step("removing a vrouter names the CVLANs that lose their gateway", async () => {
  await api("PUT", `/tenants/${slug}/cvlans/office/gateway`, { vrouters: [edge] });
  await page.goto(`${controller.url}#/~vrouters`);
  await live(line().getByText("1 gateway"));
  await line()
    .getByRole("button", { name: `Remove ${edge}` })
    .click();
  const remove = dialog(`Remove vrouter ${edge}?`);
  await remove.getByText(`${slug} / office`).waitFor();
  await remove.getByLabel(`Type ${edge} to confirm`).fill(edge);
  await shot("vrouter-remove");
  await page.keyboard.press("Enter");
  await live(line(), { state: "detached" });
  await live(loggedEvent(`vrouter ${edge} removed`));
});

step("the browser logged no errors or blocked requests", () => {
  assert.deepEqual(browserErrors, []);
});
