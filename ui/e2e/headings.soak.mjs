/** The heading structure of all pages, for screen readers. */
import { headingsCheck } from "./axe.mjs";
import { api, controller, logIn, page, run, settled, step, title } from "./stage.mjs";

const [full, empty, bare] = ["full", "empty", "bare"].map((name) => `${name}-${run}`);
const PAGES = [
  "",
  "/~networks",
  "/~dns",
  "/~access",
  "/~access?show=groups",
  "/~access?show=subnets",
  "/~rollouts",
  "/~users",
  "/~api-keys",
  "/~events",
  "/nowhere",
];

async function check(path) {
  await page.goto(`${controller.url}#/${path}`);
  await settled();
  await headingsCheck(page, path);
}

step("headings skip no level before a tenant exists", async () => {
  await page.goto(controller.url);
  await logIn(page, controller.user, controller.password);
  for (const path of ["", "~cluster", "~vrouters", "~users", "~events", "nowhere"]) await check(path);
});

step("headings skip no level on the pages of a tenant", async () => {
  for (const slug of [full, empty, bare]) await api("POST", "/tenants", { slug });
  for (const slug of [full, empty]) await api("POST", `/tenants/${slug}/cvlans`, { name: "lab" });
  const wgPublicKey = Buffer.from(crypto.getRandomValues(new Uint8Array(32))).toString("base64");
  await api("POST", `/tenants/${full}/nodes`, { cvlan: "lab", name: "printer", wgPublicKey });
  await api("POST", `/tenants/${full}/tokens`, { cvlan: "lab", maxUses: 1, expiresInSeconds: 600 });
  await api("POST", `/tenants/${full}/groups`, { name: "ops" });
  await page.goto(`${controller.url}#/${full}`);
  await title("Machines").waitFor();
  const paths = [`${full}/lab`, `${full}/lab/printer`, `${full}/lab/nowhere`, `${empty}/lab`];
  for (const path of paths) await check(path);
  for (const slug of [full, empty, bare]) for (const each of PAGES) await check(`${slug}${each}`);
});
