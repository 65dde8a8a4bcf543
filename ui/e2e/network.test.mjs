/** The network diagram and its failure simulation. */
import assert from "node:assert/strict";
import { after } from "node:test";
import { axeCheck } from "./axe.mjs";
import { freePort } from "./controller.mjs";
import {
  api,
  browserErrors,
  controller,
  fitsWidth,
  live,
  logIn,
  page,
  run,
  shot,
  step,
  title,
  wgKey,
} from "./stage.mjs";
import { vrouterStart } from "./vrouter.mjs";
import { until } from "./wait.mjs";

const slug = `net-${run}`;
const [one, two] = [`one-${run}`, `two-${run}`];
const vrouters = new Map();

const picture = () => page.getByRole("figure");
const box = (name, does = "") => picture().getByRole("link", { name: new RegExp(`^${name} ${does}`) });
const ifFails = (name) => page.getByRole("region", { name: `If ${name} fails` });
const gatewaySection = () => page.getByRole("region", { name: "Gateway" });
const routeSection = () => page.getByRole("region", { name: "Routes" });

after(async () => {
  for (const vrouter of vrouters.values()) await vrouter.stop();
});

step("a network has a gateway on two vrouters", async () => {
  await page.goto(`${controller.url}#/${slug}/office`);
  await api("POST", "/tenants", { slug });
  await api("POST", `/tenants/${slug}/cvlans`, { name: "office", ipv4Cidr: "10.91.0.0/24" });
  for (const name of [one, two]) {
    const { joinToken } = await api("POST", "/vrouters", { name, expiresInSeconds: "600" });
    vrouters.set(name, vrouterStart(joinToken, `127.0.0.1:${await freePort()}`));
  }
  await until(async () => {
    const { items } = await api("GET", "/vrouters");
    assert.equal(items.filter(({ name, online }) => vrouters.has(name) && online).length, 2);
  });
  // The standby is added last. It would take over from a vrouter that starts slowly, generate the key, and stay active.
  const gateway = `/tenants/${slug}/cvlans/office/gateway`;
  await api("PUT", gateway, { vrouters: [one] });
  await logIn(page, controller.user, controller.password);
  await title("office").waitFor();
  await box(one, "has no devices yet").waitFor();
  await api("POST", `/tenants/${slug}/nodes`, { cvlan: "office", name: "phone", wgPublicKey: wgKey() });
  await live(box(one, "serves 1 device"));
  await api("PUT", gateway, { vrouters: [one, two] });
  await box(two, "is on standby").waitFor();
  await shot("network-gateway");
});

step("a click simulates a failover, which has its own URL", async () => {
  await box(one).click();
  await ifFails(one).getByText(`${two} takes over`).waitFor();
  await page.waitForURL(({ hash }) => hash === `#/${slug}/office?fails=vrouter.${one}`);
  await shot("network-fails");
  await page.reload();
  await ifFails(one).getByText(`${two} takes over`).waitFor();
  await page.goBack();
  await ifFails(one).waitFor({ state: "detached" });
});

step("the simulation works by keyboard", async () => {
  await title("office").waitFor();
  const isThere = () => box(one).evaluate((link) => link === document.activeElement);
  for (let stops = 0; !(await isThere()); stops += 1) {
    assert(stops < 60, "Tab leads to the first vrouter");
    await page.keyboard.press("Tab");
  }
  await page.keyboard.press("Enter");
  await ifFails(one).waitFor();
  await page.keyboard.press("Tab");
  await shot("network-keyboard");
  await page.keyboard.press("Enter");
  await ifFails(two).getByText(`${one} stays active, with no standby left`).waitFor();
  await page.keyboard.press("Escape");
  await ifFails(two).waitFor({ state: "detached" });
});

step("a stopped standby is shown as not ready for failover", async () => {
  await box(one).click();
  await ifFails(one).getByText(`${two} takes over`).waitFor();
  await vrouters.get(two).kill();
  await box(two, "is not ready for failover").waitFor();
  await ifFails(one).getByText("1 device loses connectivity").waitFor();
  await gatewaySection().getByText(`Online. If ${one} fails now, 1 device loses connectivity.`).waitFor();
  await shot("network-standby-dead");
  vrouters.get(two).start();
  await ifFails(one).getByText(`${two} takes over`).waitFor();
});

step("the gateway fails over as the simulation predicted", async () => {
  await vrouters.get(one).kill();
  await box(two, "serves 1 device").waitFor();
  await gatewaySection().getByText(`Online, but devices behind NAT depend on ${one}.`).waitFor();
  await ifFails(one).getByText(`No effect: ${one} is not ready for failover`).waitFor();
  await vrouters.get(two).kill();
  await gatewaySection().getByText("Down: 1 device loses connectivity.").waitFor();
  await shot("network-dead");
});

/** A route as the API returns it. */
const routeOf = (via, prefix, more = {}) => ({
  ...{ id: `${via} ${prefix}`, viaId: via, via, prefix, state: "active", revision: "1" },
  ...more,
});

/** Replaces the items in the controller's responses. */
async function mockList(noun, items) {
  await page.route(
    (url) => url.pathname.endsWith(`/${noun}`),
    async (route) => route.fulfill({ response: await route.fetch(), json: { items } }),
  );
}

step("the diagram shows subnet routers, exit nodes, sites and their faults", async () => {
  for (const vrouter of vrouters.values()) vrouter.start();
  const [{ cvlanId, nodeId }] = (await api("GET", `/tenants/${slug}/gateways`)).items;
  const fault = {
    code: "forwarding_blocked",
    detail: "its firewall drops forwarded packets; accept those of the CVLAN",
  };
  const routes = [
    routeOf("nas", "192.168.20.0/24", { state: "standby", fault, description: "Berlin" }),
    routeOf("nas-2", "192.168.20.0/24"),
    routeOf(nodeId, "10.77.0.0/24", { via: "gateway" }),
    routeOf("exit-fra", "0.0.0.0/0"),
    routeOf("depot-1", "192.168.40.0/24", { state: "offered", description: "Depot" }),
  ];
  await mockList(
    "routes",
    routes.map((route) => ({ ...route, cvlanId })),
  );
  const site = {
    id: "s",
    name: "leipzig",
    cvlanId,
    network: "10.77.0.0/24",
    remote: "203.0.113.9",
    state: "connected",
  };
  await mockList("sites", [site]);
  await page.goto(`${controller.url}#/${slug}/office`);
  await page.reload();
  await box("nas", "is not ready for failover").waitFor();
  await box("nas-2", "is active").waitFor();
  await shot("network-ways");
  await box("nas-2").click();
  await ifFails("nas-2").getByText("Berlin: The subnet becomes unreachable.").waitFor();
  await ifFails("nas-2").getByText(`nas: ${fault.detail}`).waitFor();
  await shot("network-ways-fail");
  await axeCheck(page, "network", shot);
});

step("a large network stays readable, and a phone has only the list", async () => {
  const [{ cvlanId }] = (await api("GET", `/tenants/${slug}/gateways`)).items;
  const many = Array.from({ length: 200 }, (_, at) => routeOf(`router-${at % 40}`, `172.16.${at}.0/24`, { cvlanId }));
  const fault = { code: "node_offline", detail: "router-7 is not connected to a controller" };
  await mockList("routes", [
    ...many.with(7, { ...many[7], state: "offline", fault }),
    routeOf("exit-fra", "0.0.0.0/0", { cvlanId }),
  ]);
  await page.goto(`${controller.url}#/${slug}/office`);
  await page.reload();
  await picture().getByText("The list below has 195 more routes").waitFor();
  await box("router-7", "1 of 5 routes down").waitFor();
  await box("exit-fra", "is active").waitFor();
  await until(async () => assert.equal(await routeSection().getByText("172.16.").count(), 200));
  const { height } = await picture().boundingBox();
  assert(height < 450, `the picture is ${height} pixels high`);
  await shot("network-large");
  for (const width of [1100, 800, 390]) {
    await page.setViewportSize({ width, height: 844 });
    await fitsWidth(`at ${width}`);
    await shot(`network-large-${width}`);
  }
  await until(async () => assert.equal(await picture().count(), 0, "a phone has no picture"));
  await page.setViewportSize({ width: 1440, height: 900 });
});

step("the browser logged no errors or blocked requests", () => {
  assert.deepEqual(browserErrors, []);
});
