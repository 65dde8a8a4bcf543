/** The controls for the alerts of the Controllers page: a missing backup, and a log whose time is ahead. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { axeCheck } from "./axe.mjs";
import { programPath } from "./controller.mjs";
import { api, contextNew, controller, logIn, page, pageOpen, run, shot, step } from "./stage.mjs";

const button = (name, of = page) => of.getByRole("button", { name, exact: true });
const dialog = () => page.getByRole("dialog");
const alerts = (of = page) => of.getByRole("region", { name: "Alerts", exact: true });
const backupAlert = (of = page) => alerts(of).getByRole("listitem").filter({ hasText: "There is no recent backup" });

async function open(of, name, password) {
  await of.goto(controller.url);
  await logIn(of, name, password);
  await pageOpen("Controllers", of);
  await backupAlert(of).waitFor();
}

step("an auditor sees the missing backup, and cannot download one", async () => {
  const auditor = { name: `auditor-${run}`, role: "auditor", password: "correct horse battery" };
  await api("POST", "/users", auditor);
  const other = await (await contextNew()).newPage();
  await open(other, auditor.name, auditor.password);
  assert.equal(await button("Download a backup…", other).count(), 0);
  await other.context().close();
});

step("a truncated backup is not saved", async () => {
  await open(page, controller.user, controller.password);
  await page.route("**/cluster/backup", (route) => route.fulfill({ body: "CVLANBAK\x01" }), { times: 1 });
  await button("Download a backup…", alerts()).click();
  await button("Download", dialog()).click();
  await dialog().getByText("The download was interrupted").waitFor();
  await axeCheck(page, "backup", shot);
});

step("a downloaded backup is valid, and ends the alert", async () => {
  const [download] = await Promise.all([page.waitForEvent("download"), button("Download", dialog()).click()]);
  assert.match(download.suggestedFilename(), /^cvlan-\d{8}T\d{6}Z\.cvbackup$/);
  execFileSync(programPath("cvlanctl"), ["log", "verify", await download.path()], { stdio: "pipe" });
  await dialog().getByText(download.suggestedFilename()).waitFor();
  await shot("backup-saved");
  await button("Done").click();
  await backupAlert().waitFor({ state: "detached" });
  await page.getByText(/old, lacks \d+ events? downloaded/).waitFor();
});

step("the log's time is reset only after a confirmation", async () => {
  // The test cannot move the controller's clock, so the controller refuses the request.
  const item = { code: "controller_warning", severity: "warning", command: "cvlanctl log repair-time" };
  await page.route("**/api/v1/status?*", (route) => route.fulfill({ json: { verdict: "attention", items: [item] } }));
  await button("Reset the log's time…", alerts()).click();
  assert(await button("Reset the time").isDisabled());
  await dialog().getByLabel("The controllers' clocks are correct").check();
  await axeCheck(page, "log-time", shot);
  await button("Reset the time").click();
  await dialog().getByText("log_time_right").waitFor();
});
