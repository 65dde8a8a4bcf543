/** Managing users, and the effect on their sessions. */
import assert from "node:assert/strict";
import {
  browserErrors,
  contextNew,
  controller,
  eventsPage,
  fitsWidth,
  live,
  loggedEvent,
  logIn,
  loginSubmit,
  menu,
  page,
  pagesOffered,
  run,
  shot,
  step,
  tenantNew,
  title,
  watchEvents,
} from "./stage.mjs";
import { until } from "./wait.mjs";

const slug = `users-${run}`;
const typed = "correct horse battery";

/** The managed user's page. */
let theirs;
let password;

const users = (of = page) => of.getByRole("region", { name: "Users", exact: true });
const everywhere = () => page.getByRole("region", { name: "Cluster-wide users" });
const userRow = (name, of = page) => users(of).getByRole("row").filter({ hasText: name });
const dialog = (name) => page.getByRole("dialog", { name });

const ended = () => theirs.getByText("Your session has ended").waitFor();

watchEvents();

step("the administrator and the managed user have separate sessions", async () => {
  const context = await contextNew();
  theirs = await context.newPage();
  theirs.on("pageerror", (error) => browserErrors.push(`page: ${error.message}`));
  for (const each of [page, theirs]) await each.goto(controller.url);
});

step("a new user's generated password is shown once", async () => {
  await logIn(page, controller.user, controller.password);
  await page.getByRole("navigation", { name: "Pages" }).waitFor();
  await tenantNew();
  await dialog("New tenant").getByLabel("Slug").fill(slug);
  await page.keyboard.press("Enter");
  await menu("Users").click();
  await users().getByText("No users yet").waitFor();

  await users().getByRole("button", { name: "New user" }).click();
  const create = dialog(`New user in ${slug}`);
  await page.keyboard.type("eve");
  await create.getByText("tenantadmin").click();
  await shot("users-create");
  await page.keyboard.press("Enter");
  const created = dialog("eve can log in");
  password = await created.locator("code").textContent();
  assert.match(password, /^[a-z2-9-]{23}$/);
  await created.getByRole("button", { name: "Copy the password" }).waitFor();
  await shot("users-password");
  await created.getByRole("button", { name: "Done" }).click();
  await live(userRow("eve").getByText("tenantadmin"));
  await live(loggedEvent("user eve created with the role tenantadmin"));
});

step("a tenant administrator sees the tenant's users but not the cluster", async () => {
  await logIn(theirs, "eve", password, slug);
  await menu("Users", theirs).click();
  await userRow("eve", theirs).getByText("you", { exact: true }).waitFor();
  assert.doesNotMatch(await pagesOffered(theirs), /Controllers/);
  await userRow("eve", theirs).getByRole("button", { name: "Delete eve" }).click();
  await theirs.getByRole("dialog").getByText("This is your own account").waitFor();
  await theirs.keyboard.press("Escape");
});

step("a user changes their password and stays logged in", async () => {
  await theirs.getByRole("banner").getByText("Live", { exact: true }).waitFor();
  await theirs.getByRole("button", { name: /^Account:/ }).click();
  await theirs.getByRole("dialog").getByRole("button", { name: "Change your password" }).click();
  const own = theirs.getByRole("dialog", { name: "Change your password" });
  const change = own.getByRole("button", { name: "Change password" });
  await own.getByLabel("Old password").fill("not the password");
  await own.getByLabel("New password").fill(typed);
  await own.getByLabel("Confirm password").fill("correct cow");
  await own.getByText("Passwords do not match.").waitFor();
  await until(async () => assert(await change.isDisabled()));
  await own.getByLabel("Confirm password").fill(typed);
  await change.click();
  assert.equal(await own.getByRole("alert").locator("code").textContent(), "password_wrong");
  await shot("users-own-password", theirs);
  await own.getByLabel("Old password").fill(password);
  await change.click();
  await own.waitFor({ state: "detached" });
  await live(loggedEvent("eve has a new password · by eve"));
  await theirs.getByRole("banner").getByText("Live", { exact: true }).waitFor();
  await theirs.reload();
  await userRow("eve", theirs).waitFor();
});

step("a role change ends the user's session", async () => {
  await userRow("eve").getByRole("button", { name: "Change the role of eve" }).click();
  const role = dialog("Role of eve");
  const change = role.getByRole("button", { name: "Change role" });
  await until(async () => assert(await change.isDisabled(), "not to the role that she has"));
  await role.getByText("readonly").click();
  await role.getByLabel("Reason").fill("moved on");
  await shot("users-role");
  await change.click();
  await live(userRow("eve").getByText("readonly"));
  await live(loggedEvent("eve was given the role readonly"));

  await ended();
  await logIn(theirs, "eve", typed, slug);
  await theirs.getByText("Your role cannot view users").waitFor();
  assert.equal(await users(theirs).count(), 0);
  assert.equal(await menu("Events", theirs).count(), 0);
  assert.equal(await theirs.getByRole("button", { name: /New |Delete/ }).count(), 0);
  await shot("users-readonly", theirs);
});

step("a password reset ends the user's session", async () => {
  await userRow("eve").getByRole("button", { name: "New password for eve" }).click();
  const reset = dialog("New password for eve");
  await reset.getByText("Enter manually").click();
  await reset.getByLabel("New password").fill(`${typed} staple`);
  await reset.getByLabel("Confirm password").fill(`${typed} staple`);
  await shot("users-reset");
  await page.keyboard.press("Enter");
  await reset.waitFor({ state: "detached" });
  await live(loggedEvent(`eve has a new password · by ${controller.user}`));
  await ended();
  await logIn(theirs, "eve", `${typed} staple`, slug);
  await title("Users", theirs).waitFor();
});

step("the page fits in light mode and on a phone", async () => {
  await page.emulateMedia({ colorScheme: "light" });
  await shot("users-light");
  await page.setViewportSize({ width: 390, height: 844 });
  await shot("users-phone");
  await users().getByRole("button", { name: "New user" }).click();
  await dialog(`New user in ${slug}`).getByText("Enter manually").click();
  await shot("users-phone-create");
  await fitsWidth("nothing scrolls sideways");
  await page.keyboard.press("Escape");
  await page.setViewportSize({ width: 1440, height: 900 });
});

step("a deleted user is logged out and cannot log in", async () => {
  await userRow("eve").getByRole("button", { name: "Delete eve" }).click();
  await dialog("Delete eve?").getByRole("button", { name: "Delete user" }).click();
  await live(userRow("eve"), { state: "detached" });
  await live(loggedEvent("user eve deleted"));
  await ended();
  await loginSubmit(theirs, "eve", `${typed} staple`, slug);
  await theirs.getByRole("alert").waitFor();
});

step("the last superadmin cannot be deleted", async () => {
  // An external controller may have other superadmins.
  if (!controller.kill) return;
  await page.getByRole("link", { name: "Cluster-wide users" }).click();
  await everywhere()
    .getByRole("button", { name: `Delete ${controller.user}` })
    .click();
  const remove = dialog(`Delete ${controller.user}?`);
  await remove.getByText("is the last superadmin").waitFor();
  assert.equal(await remove.getByRole("textbox").count(), 0);
  await shot("users-last");
  await page.keyboard.press("Escape");
});

step("a cluster-wide user is created, and a superadmin changes their password", async () => {
  if (!controller.kill) return;
  await everywhere().getByRole("button", { name: "New user" }).click();
  const create = dialog("New cluster-wide user");
  await create.getByLabel("Name").fill("watcher");
  await create.getByRole("button", { name: "Create user" }).click();
  await dialog("watcher can log in").getByRole("button", { name: "Done" }).click();
  await live(everywhere().getByRole("row").filter({ hasText: "watcher" }).getByText("auditor"));

  await everywhere().getByRole("button", { name: "Change your password" }).click();
  const own = dialog("Change your password");
  await page.keyboard.type(controller.password);
  await own.getByLabel("New password").fill(typed);
  await own.getByLabel("Confirm password").fill(typed);
  await page.keyboard.press("Enter");
  await own.waitFor({ state: "detached" });
  // It ends the other sessions of the user.
  await eventsPage.getByText("Your session has ended").waitFor();
  await page.reload();
  await everywhere().getByText("watcher", { exact: true }).waitFor();
  await page.goto(`${controller.url}#/~events`);
  await live(loggedEvent("has a new password", page));
});

step("there were no other errors", () => {
  // The browser logs the expected API errors.
  const refused = (text) => /status of (401|403|409)/.test(text);
  assert.deepEqual(
    browserErrors.filter((text) => !refused(text)),
    [],
  );
});
