/** Writes the pictures docs/images/web-ui*.png: `npm run screenshot`. They use the font Inter if it is installed. */
import assert from "node:assert/strict";
import { statSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { companyCreate, departmentsCreate, PASSWORD } from "./company.mjs";
import { flowsReport, WORKDAY } from "./flows.mjs";
import { api, controller, logIn, page, settled, step } from "./stage.mjs";

const PICTURE_BYTES_MAX = 150_000;

async function pictureSave(name, clip) {
  const path = fileURLToPath(new URL(`../../docs/images/${name}.png`, import.meta.url));
  await settled();
  await page.screenshot({ path, clip, animations: "disabled" });
  assert(statSync(path).size < PICTURE_BYTES_MAX, `${name}.png is too large for the manual`);
}

step("the list of machines is saved", async () => {
  await companyCreate();

  await page.emulateMedia({ colorScheme: "light" });
  await page.setViewportSize({ width: 1300, height: 700 });
  await page.goto(`${controller.url}#/main`);
  await logIn(page, "ann.lee", PASSWORD, "main");
  await page.getByRole("banner").getByText("Live", { exact: true }).waitFor();
  await page.getByText("7 of 7 online").waitFor();
  await page.getByRole("region", { name: "Verdict" }).getByText("all right").waitFor();
  await pictureSave("web-ui");
});

step("the Traffic page is saved", async () => {
  await api("PATCH", "/tenants/main/cvlans/office", { flowLogs: "on" });
  await flowsReport(WORKDAY);
  await page.setViewportSize({ width: 1300, height: 860 });
  await page.goto(`${controller.url}#/main/~traffic?by=node`);
  await page.getByRole("table", { name: "Flows" }).waitFor();
  await page.getByRole("heading", { name: "Over time" }).evaluate((heading) => heading.scrollIntoView());
  await pictureSave("web-ui-traffic");
});

step("the access map is saved", async () => {
  await departmentsCreate();
  await page.setViewportSize({ width: 1300, height: 900 });
  await page.goto(`${controller.url}#/main/~access?show=map`);
  await page.getByRole("button", { name: /^Allowed in part/ }).press("Enter");
  await pictureSave("web-ui-access-map", { x: 224, y: 192, width: 1060, height: 684 });
  for (const { id } of (await api("GET", "/tenants/main/routes")).items)
    await api("DELETE", `/tenants/main/routes/${id}`);
});

step("the list of machines at an earlier time is saved", async () => {
  const [{ lastSeq }] = (await api("GET", "/log/changes?tenant=main&limit=1")).items;
  await api("DELETE", "/tenants/main/nodes/nas", undefined, "replaced");
  await api("PUT", "/tenants/main/nodes/db/tags", { tags: ["db", "staging"] }, "test the migration");
  await page.setViewportSize({ width: 1300, height: 680 });
  await page.goto(`${controller.url}#/main?at=${lastSeq}`);
  await page.getByRole("button", { name: "Restore machine nas" }).waitFor();
  await page.getByText("Next:").waitFor();
  await pictureSave("web-ui-past");
});
