/** The controller that served the page dies, and the page leads on to another one. As page.test.mjs. */
import assert from "node:assert/strict";
import { controller, elsewhere, fitsWidth, logIn, page, run, shot, step, title } from "./stage.mjs";
import { until } from "./wait.mjs";

const slug = `failover-${run}`;

/** The other controller. */
let other;

step("a second controller joins while the page is open", async () => {
  // Elsewhere the controllers are not the test's own.
  if (!controller.join) return;
  await page.goto(`${controller.url}#/${slug}/prod`);
  await elsewhere("POST", "/tenants", { slug });
  await elsewhere("POST", `/tenants/${slug}/cvlans`, { name: "prod", ipv4Cidr: "10.80.0.0/24" });
  await logIn(page, controller.user, controller.password);
  await title("prod").waitFor();
  const { joinToken } = await elsewhere("POST", "/cluster/members", { name: "m2", expiresInSeconds: "600" });
  other = await controller.join(joinToken);
  await until(async () => {
    const { members } = await elsewhere("GET", "/cluster");
    assert(
      members.some(({ name, apiUrls = [] }) => name === "m2" && apiUrls.length > 0),
      "m2 has no address yet",
    );
  });
});

step("the second controller dies: a phone says so on the first page, until it is back", async () => {
  if (!controller.join) return;
  await page.setViewportSize({ width: 390, height: 800 });
  await page.goto(`${controller.url}#/`);
  const alerts = page.getByRole("region", { name: "Cluster alerts" });
  await title("Machines").waitFor();
  await other.kill();
  await alerts.getByText("m2 is unreachable.").waitFor();
  await fitsWidth();
  await shot("phone-member-lost");
  await other.start();
  await alerts.getByText("m2 is unreachable.").waitFor({ state: "detached" });
  await page.setViewportSize({ width: 1440, height: 900 });
  await page.goto(`${controller.url}#/${slug}/prod`);
});

step("the first controller dies: the page links to the same place at the second", async () => {
  if (!controller.join) return;
  await page.reload();
  await title("prod").waitFor();
  await controller.kill();
  const link = page.getByRole("status", { name: "Connection" }).getByRole("link", { name: "m2" });
  await link.waitFor();
  await shot("failover");
  await link.click();
  // Two controllers have no majority without the first one, so nobody can log in until it is back.
  await page.getByLabel("Password").waitFor();
  assert.equal(page.url(), `${other.url}#/${slug}/prod`);
});
