/** The stand-alone relays of the Controllers page. */
import assert from "node:assert/strict";
import { axeCheck } from "./axe.mjs";
import { api, controller, logIn, page, pageOpen, shot, step } from "./stage.mjs";

const button = (name, of = page) => of.getByRole("button", { name, exact: true });
const dialog = () => page.getByRole("dialog");
const section = () => page.getByRole("region", { name: "Stand-alone relays", exact: true });

step("a new relay shows its commands once, and its state is unknown", async () => {
  await page.goto(controller.url);
  await logIn(page, controller.user, controller.password);
  await pageOpen("Controllers");
  await button("Add relay", section()).click();
  await dialog().getByLabel("Name").fill("fra");
  await dialog().getByLabel("Endpoints").fill("192.0.2.1, [2001:db8::1]:3478");
  await button("Add relay", dialog()).click();
  await dialog().getByText("CVLAN_RELAY_KEY=cvu_").waitFor();
  await axeCheck(page, "relay-setup", shot);
  await button("Done").click();
  await section().getByText("192.0.2.1:8444, [2001:db8::1]:3478").waitFor();
  await section().getByText("Unknown: no machine has reported on it").waitFor();
});

step("a failure shows its remedy", async () => {
  const json = await api("GET", "/cluster");
  const problems = [{ code: "silent", machines: 1, detail: "check that `cvlan-api relay` runs" }];
  Object.assign(json.relays.items[0], { state: "partly_reached", machinesReaching: 2, machinesReporting: 3, problems });
  await page.route("**/api/v1/cluster", (route) => route.fulfill({ json }));
  await section().getByText("Reached by 2 of 3 machines").waitFor();
  await section().getByText("cvlan-api relay").scrollIntoViewIfNeeded();
  await axeCheck(page, "relay-list", shot);
  await page.unroute("**/api/v1/cluster");
});

step("a relay is removed", async () => {
  await button("Remove relay fra").click();
  await button("Remove relay", dialog()).click();
  await section().getByText("None.").waitFor();
  assert.deepEqual((await api("GET", "/cluster/relays")).items, []);
});
