/** An employee from preparation to departure. The administrator and the help desk use only clicks and form fields. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after } from "node:test";
import { agentStart } from "./agent.mjs";
import { axeCheck } from "./axe.mjs";
import { startProvider } from "./provider.mjs";
import { api, contextNew, controller, live, menu, origin, page, shot, step, title } from "./stage.mjs";
import { until } from "./wait.mjs";

const tenant = "/tenants/acme";
const DISPLAY_NAME = "Eva <b>Núñez</b>";

/** The browsers of the employee and of the help desk. `page` is the administrator's. */
let eva;
let desk;
let provider;
let laptop;
let wikiUrl;
const running = [];
const deskRefusals = [];

after(async () => {
  for (const each of running) await each.stop();
});

const button = (name, of = page) => of.getByRole("button", { name, exact: true });
const link = (name, of = page) => of.getByRole("link", { name, exact: true });
const region = (name, of = page) => of.getByRole("region", { name, exact: true });
const dialog = (of = page) => of.getByRole("dialog");
const reachesWiki = () => until(async () => assert.equal(await laptop.fetch(wikiUrl), "wiki"));
const losesWiki = () => until(() => assert.rejects(laptop.fetch(wikiUrl)));

async function submit(action, of = page) {
  await button(action, dialog(of)).click();
  await dialog(of).waitFor({ state: "detached" });
}

async function passwordLogin(of, name, password) {
  await of.goto(controller.url);
  await button("Use a password or another tenant", of).click();
  await of.getByLabel("Name").fill(name);
  await of.getByLabel("Password").fill(password);
  await button("Log in", of).click();
}

async function singleSignOn(subject, url = controller.url) {
  const of = await (await contextNew()).newPage();
  await of.goto(url);
  await button("Log in with corp", of).click();
  await of.getByLabel("Account").fill(subject);
  await button("Sign in", of).click();
  await title("My machines", of).waitFor();
  return of;
}

async function userOpen(name, of = page) {
  await menu("Users", of).click();
  await link(name, region("Users", of)).click();
  await title(name, of).waitFor();
}

async function machineOpen(name) {
  await userOpen(DISPLAY_NAME, desk);
  await link(name, region("Machines", desk)).click();
  await title(name, desk).waitFor();
}

/** The employee adds a laptop, and the help desk approves it. */
async function laptopAdd(name) {
  laptop = await agentStart(name);
  running.push(laptop);
  await laptop.join(origin, "acme", async (url) => {
    await eva.goto(url);
    await eva.getByLabel("Name").fill(name);
    await button("Add machine", eva).click();
    await eva.waitForURL(({ protocol }) => protocol === "http:");
  });
  await machineOpen(name);
  await button("Approve", desk).click();
}

step("a company has a provider, and a wiki that one group may reach", async () => {
  provider = await startProvider();
  const wiki = createServer((_, response) => response.end("wiki")).listen(0, "127.0.0.1");
  running.push(provider, { stop: () => wiki.close() });
  await once(wiki, "listening");
  const { issuer, clientId, clientSecret } = provider;
  const settings = { issuer, clientId, clientSecret, webUrl: origin, allowsPrivateAddresses: true };
  await api("POST", "/tenants", { slug: "acme" });
  await api("POST", `${tenant}/providers`, { name: "corp", ...settings });
  await api("POST", `${tenant}/cvlans`, { name: "office", ipv4Cidr: "10.77.0.0/24" });
  await api("PATCH", `${tenant}/cvlans/office`, { selfService: true, approval: "users" });
  for (const name of ["berlin", "sales"]) await api("POST", `${tenant}/groups`, { name });

  const { secret } = await api("POST", `${tenant}/tokens`, {
    cvlan: "office",
    tags: ["wiki"],
    expiresInSeconds: "600",
  });
  running.push(await agentStart("wiki", secret, { CVLAN_PUBLISH: `80:${wiki.address().port}` }));
  wikiUrl = `http://${(await until(() => api("GET", `${tenant}/nodes/wiki`))).ipv4}/`;
  const rule = { name: "sales-wiki", from: ["group:sales"], to: ["tag:wiki"], allow: ["tcp/80"] };
  await api("PUT", `${tenant}/policy`, { rules: [rule] });
});

step("the administrator creates a user for the help desk, and prepares the employee", async () => {
  await passwordLogin(page, controller.user, controller.password);
  await menu("Users").click();
  await button("New user", region("Users")).click();
  await dialog().getByLabel("Logs in with").selectOption("A password");
  await dialog().getByLabel("Name", { exact: true }).fill("hal");
  await dialog().getByText("helpdesk", { exact: true }).click();
  await button("Create user").click();
  desk = await (await contextNew()).newPage();
  desk.on("response", (response) => response.status() === 403 && deskRefusals.push(response.url()));
  await passwordLogin(desk, "hal", await dialog().locator("code").textContent());
  await submit("Done");

  await button("New user", region("Users")).click();
  assert(
    await dialog()
      .getByRole("radio", { name: /^basic/ })
      .isChecked(),
  );
  await dialog().getByLabel("Address", { exact: true }).fill("eva@example.com");
  await dialog().getByLabel("sales").check();
  await axeCheck(page, "staff-create", shot);
  await submit("Create user");
  await page.getByText("Awaits the first login").waitFor();
  await link("sales-wiki", region("Access")).waitFor();
  await axeCheck(page, "staff-prepared", shot);
});

step("the employee logs in, adds a laptop and reaches the wiki", async () => {
  const claims = { preferred_username: "enunez", email: "Eva@example.com", email_verified: true, name: DISPLAY_NAME };
  provider.setAccount("sub-eva", claims);
  eva = await singleSignOn(
    "sub-eva",
    await region("Account")
      .getByText(/^https:/)
      .textContent(),
  );
  await live(title(DISPLAY_NAME));
  await laptopAdd("laptop");
  await reachesWiki();
  await link("wiki", region("Access from laptop")).waitFor();
});

step("the groups on the user's page decide the access", async () => {
  await button("Remove from sales").click();
  await submit("Remove");
  await live(region("Access from laptop").getByText("no access"));
  await losesWiki();
  await button("Add to group").click();
  for (const name of ["berlin", "sales"]) await dialog().getByLabel(name).check();
  await submit("Add");
  await live(link("berlin", region("Groups")));
  await reachesWiki();
});

step("the help desk replaces the laptop", async () => {
  await machineOpen("laptop");
  await button("Disable", desk).click();
  await submit(/^Disable/, desk);
  await losesWiki();
  await laptopAdd("spare");
  await reachesWiki();

  await userOpen(DISPLAY_NAME, desk);
  await link("wiki", region("Access from spare", desk)).waitFor();
  await button("Disable", desk).waitFor();
  assert.equal(await button(/^(Change role|Delete|Add to group|Remove|Edit|Link)/, desk).count(), 0);
  await axeCheck(desk, "staff-helpdesk", (name) => shot(name, desk));
});

step("the help desk disables the user, and can undo that", async () => {
  await eva.goto(controller.url);
  await title("My machines", eva).waitFor();
  await button("Disable", desk).click();
  await submit("Disable user", desk);
  await losesWiki();
  await eva.reload();
  await button("Log in with corp", eva).waitFor();

  await button("Enable", desk).click();
  await submit("Enable user", desk);
  await reachesWiki();
  // The web UI polls if the event stream is refused.
  const unexpected = deskRefusals.filter((url) => !url.includes("follow=true"));
  assert.deepEqual(unexpected, []);
});

step("a link that cannot take effect is refused, and its remedy works", async () => {
  provider.setAccount("sub-hal", { email: "hal@example.com", email_verified: true });
  await singleSignOn("sub-hal");
  const linkHal = async () => {
    await userOpen("hal");
    await button("Link to a provider").click();
    await dialog().getByLabel("Address").fill("hal@example.com");
    await button("Link user").click();
  };
  await linkHal();
  await dialog().getByText("already logs in as user hal-2").waitFor();
  await axeCheck(page, "staff-link", shot);
  await submit("Cancel");
  await userOpen("hal-2");
  await button("Delete").click();
  await submit("Delete user");
  await linkHal();
  await live(page.getByText("Awaits the first login"));
});

step("a warning offers its remedies, and a display name is edited", async () => {
  await api("POST", `${tenant}/providers/corp/scim/v2/Users`, { userName: "kim@example.com" });
  const warning = region("Needs attention");
  await userOpen(DISPLAY_NAME);
  await button("Link…", warning).click();
  await submit("Link user");
  await warning.waitFor({ state: "detached" });

  await button("Edit the display name").click();
  await dialog().getByLabel("Display name").fill("Eva Núñez");
  await submit("Save");
  await live(title("Eva Núñez"));
});
