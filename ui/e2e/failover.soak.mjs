/** Controller failure: alerts, and links to the remaining controllers. */
import assert from "node:assert/strict";
import { api, controller, fitsWidth, logIn, page, run, shot, step, title } from "./stage.mjs";
import { until } from "./wait.mjs";

const slug = `failover-${run}`;

let other;

step("a second controller joins while the page is open", async () => {
  // An external controller cannot be stopped.
  if (!controller.join) return;
  await page.goto(`${controller.url}#/${slug}/prod`);
  await api("POST", "/tenants", { slug });
  await api("POST", `/tenants/${slug}/cvlans`, { name: "prod", ipv4Cidr: "10.80.0.0/24" });
  await logIn(page, controller.user, controller.password);
  await title("prod").waitFor();
  const { joinToken } = await api("POST", "/cluster/members", { name: "m2", expiresInSeconds: "600" });
  other = await controller.join(joinToken);
  await until(async () => {
    const { members } = await api("GET", "/cluster");
    assert(
      members.some(({ name, apiUrls = [] }) => name === "m2" && apiUrls.length > 0),
      "m2 has no address yet",
    );
  });
});

step("a phone shows an alert while the second controller is down", async () => {
  if (!controller.join) return;
  await page.setViewportSize({ width: 390, height: 800 });
  await page.goto(`${controller.url}#/`);
  await title("Machines").waitFor();
  await other.kill();
  const verdict = page.getByRole("region", { name: "Verdict" });
  await verdict.getByRole("button", { name: "What to do" }).click();
  await verdict.getByText("controller m2 has been silent").waitFor();
  await fitsWidth();
  await shot("phone-member-lost");
  await other.start();
  await verdict.getByText("controller m2 has been silent").waitFor({ state: "detached" });
});

step("a voter's failure has a banner on the other pages, and an alert on the Controllers page", async () => {
  if (!controller.join) return;
  await until(() => api("POST", "/cluster/members/m2/promote"));
  await until(async () => assert((await api("GET", "/cluster")).members.every(({ voter }) => voter)));
  await page.goto(`${controller.url}#/${slug}/~dns`);
  await title("DNS").waitFor();
  await other.kill();
  const banner = page.getByRole("region", { name: "Cluster alerts" });
  await banner.getByText(/^There is no leader\..* A voter is unreachable: m2\./).waitFor();
  await banner.getByRole("link", { name: "View controllers" }).click();
  const alert = page.getByRole("listitem").filter({ hasText: "controller m2 has been silent" });
  await alert.getByText("A voter is unreachable: m2").waitFor();
  await fitsWidth();
  await shot("phone-cluster-alerts");
  await other.start();
  await alert.waitFor({ state: "detached" });
  await page.setViewportSize({ width: 1440, height: 900 });
  await page.goto(`${controller.url}#/${slug}/prod`);
});

step("when the first controller fails, the web UI links to the same page on the second", async () => {
  if (!controller.join) return;
  await page.reload();
  await title("prod").waitFor();
  await controller.kill();
  const link = page.getByRole("status", { name: "Connection" }).getByRole("link", { name: "m2" });
  await link.waitFor();
  await shot("failover");
  await link.click();
  // Without the first controller there is no quorum, so logins fail.
  await page.getByLabel("Password").waitFor();
  assert.equal(page.url(), `${other.url}#/${slug}/prod`);
});
