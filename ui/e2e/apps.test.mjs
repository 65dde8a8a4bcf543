/** A user connects a real Tailscale client with the steps of "My machines". */
import assert from "node:assert/strict";
import { after } from "node:test";
import { axeCheck } from "./axe.mjs";
import { api, contextNew, controller, fitsWidth, live, logIn, page, run, shot, step, title } from "./stage.mjs";
import { tailscaleMissing, tailscaleStart } from "./tailscale.mjs";
import { until } from "./wait.mjs";

const slug = `apps-${run}`;
const tenant = `/tenants/${slug}`;
const password = "correct horse battery";

let app;
/** The arguments of the command that the page shows. */
let loginArgs;

after(() => app?.stop());

const appStep = tailscaleMissing() ? (name) => console.log(`SKIPPED: ${name}: ${tailscaleMissing()}`) : step;
const connect = () => page.getByRole("button", { name: "Connect", exact: true }).click();
const reaches = (state) => until(async () => assert.equal((await app.status()).BackendState, state));

async function layoutCheck(name) {
  await axeCheck(page, name, shot);
  const size = page.viewportSize();
  await page.setViewportSize({ width: 360, height: 800 });
  await fitsWidth(name);
  await shot(`${name}-phone`);
  await page.setViewportSize(size);
}

async function loginOpen() {
  // The client's state shows the result.
  app.run(...loginArgs, "--hostname=adas-laptop").catch(() => {});
  await page.goto(await until(async () => new URL((await app.status()).AuthURL).href));
}

step("a cut link says what to do, and My machines has the steps for each system", async () => {
  await api("POST", "/tenants", { slug });
  await api("POST", `${tenant}/cvlans`, { name: "office", apps: true });
  await api("PATCH", `${tenant}/cvlans/office`, { selfService: true, approval: "users" });
  await api("POST", `${tenant}/users`, { name: "ada", role: "basic", password });

  await page.goto(`${controller.url}#/app?ticket=cut`);
  await page.getByText("Log in to connect your Tailscale app.").waitFor();
  await logIn(page, "ada", password, slug);
  await page.getByText("log in again in the app").waitFor();

  await page.getByRole("link", { name: "Go to my machines" }).click();
  await page.getByText("A laptop or phone, with the Tailscale app").click();
  await page.getByLabel("Operating system").selectOption("Android");
  await page.getByText("Use an alternate server").waitFor();
  await page.getByLabel("Operating system").selectOption("Windows");
  loginArgs = (await page.getByText("--login-server").textContent()).split(" ").slice(2);
  await layoutCheck("apps-steps");
});

appStep("the app's link names the machine, and needs a click and an approval", async () => {
  app = await tailscaleStart(controller);
  await loginOpen();
  await page.getByRole("definition").getByText("adas-laptop").waitFor();
  await layoutCheck("apps-confirm");
  assert.deepEqual((await api("GET", `${tenant}/nodes`)).items, []);

  await connect();
  await page.getByText("Awaiting approval").waitFor();
  await shot("apps-confirmed");
  await reaches("NeedsMachineAuth");
  await api("POST", `${tenant}/nodes/adas-laptop/approve`);
  await reaches("Running");
});

appStep("an administrator sees the logout, and the next login resumes the node", async () => {
  const admin = await (await contextNew()).newPage();
  await admin.goto(`${controller.url}#/${slug}/office/adas-laptop`);
  await logIn(admin, controller.user, controller.password);
  await admin.getByText("Tailscale app 1.").waitFor();
  await app.run("logout");
  await live(admin.getByText("until its Tailscale app logs in again").first());
  await shot("apps-node", admin);

  await loginOpen();
  await title("Reconnect adas-laptop?").waitFor();
  await connect();
  await reaches("Running");
  assert.equal((await api("GET", `${tenant}/nodes`)).items.length, 1);
});
