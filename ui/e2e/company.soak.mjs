/** The pages of a company that has agents and apps of several systems. */
import assert from "node:assert/strict";
import { appJoin, companyCreate, PASSWORD } from "./company.mjs";
import { api, contextNew, controller, fitsWidth, live, logIn, menu, page, settled, shot, step } from "./stage.mjs";

const LONG_NAME = "carlas-macbook-pro-16-inch";
const IPHONE = { viewport: { width: 390, height: 844 }, userAgent: "Mozilla/5.0 (iPhone; like Mac OS X)" };

step("apps are not outdated agents, and show their whole name, their system and their owner", async () => {
  await companyCreate();
  await appJoin({ owner: "carla.diaz", hostname: LONG_NAME, os: "macOS", version: "1.80.3" });
  await page.goto(`${controller.url}#/main`);
  await logIn(page, "ann.lee", PASSWORD, "main");
  await page.getByText("8 of 8 online · 3 agents, 5 apps").waitFor();
  await settled();
  assert.equal(await page.getByRole("link", { name: "Upgrade available" }).count(), 0);

  const row = page.getByRole("row").filter({ hasText: LONG_NAME });
  assert.match(await row.textContent(), /Carla Diaz.*macOSApp 1\.80\.3/);
  const cutParts = (link) => [...link.querySelectorAll("*")].filter((it) => it.scrollWidth > it.clientWidth).length;
  assert.equal(await row.getByRole("link").evaluate(cutParts), 0);
  await shot("company-machines");
});

step("a rule without an effect has its warning at its row, in words", async () => {
  await menu("Access").click();
  const rule = { name: "deploy", from: ["tag:ci"], to: ["tag:web"], allow: ["tcp/22"] };
  await api("PATCH", "/tenants/main/policy", { setRules: [rule] });
  const row = page.getByRole("listitem").filter({ hasText: "deploy" });
  await live(row.getByText("It has no effect yet. No machine matches tag ci."));
  assert.equal(await page.getByRole("list", { name: "Warnings" }).count(), 0);
  await shot("company-rules");
});

step("a server's page has no warning about other machines", async () => {
  await page.goto(`${controller.url}#/main/office/db`);
  await page.getByRole("region", { name: "Inbound access" }).getByText("web-to-db").waitFor();
  await settled();
  assert.doesNotMatch(await page.getByRole("main").textContent(), /PeerAPI/);
});

step("an iPhone is offered the Tailscale app, and the other ways are folded", async () => {
  const phone = await (await contextNew(IPHONE)).newPage();
  await phone.goto(controller.url);
  await logIn(phone, "bob.okafor", PASSWORD, "main");
  await phone.getByRole("region", { name: "Connect this iPhone" }).getByText("custom coordination server").waitFor();
  assert(await phone.getByText("cvlancli join").isHidden());
  await fitsWidth("My machines", phone);
});
