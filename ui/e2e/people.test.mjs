/** People in a real browser: made, changed and deleted on one page, and what that does on theirs. As page.test.mjs. */
import assert from "node:assert/strict";
import {
  changes,
  complaints,
  contextNew,
  controller,
  fitsWidth,
  live,
  logIn,
  menu,
  page,
  run,
  said,
  shot,
  step,
  tenantNew,
  title,
  watchChanges,
} from "./stage.mjs";
import { until } from "./wait.mjs";

const slug = `people-${run}`;
const typed = "correct horse battery";

/** The page of whom it is about. */
let theirs;
/** What eve logs in with. */
let password;

const people = (of = page) => of.getByRole("region", { name: "Users", exact: true });
const everywhere = () => page.getByRole("region", { name: "Cluster-wide users" });
const person = (name, of = page) => people(of).getByRole("listitem").filter({ hasText: name });
const dialog = (name) => page.getByRole("dialog", { name });

const ended = () => theirs.getByText("Your session has ended").waitFor();

watchChanges();

step("a page for who administrates, and one for who is administrated", async () => {
  const context = await contextNew();
  theirs = await context.newPage();
  theirs.on("pageerror", (error) => complaints.push(`page: ${error.message}`));
  for (const each of [page, theirs]) await each.goto(controller.url);
});

step("a user is created in a tenant; the password that was made is shown once", async () => {
  await logIn(page, controller.user, controller.password);
  await page.getByRole("navigation", { name: "Pages" }).waitFor();
  await tenantNew();
  await dialog("New tenant").getByLabel("Slug").fill(slug);
  await page.keyboard.press("Enter");
  await menu("Users").click();
  await people().getByText("No users yet").waitFor();

  await people().getByRole("button", { name: "New user" }).click();
  const create = dialog(`New user in ${slug}`);
  await page.keyboard.type("eve");
  await create.getByText("tenantadmin").click();
  await shot("people-create");
  await page.keyboard.press("Enter");
  const made = dialog("eve can log in");
  password = await made.locator("code").textContent();
  assert.match(password, /^[a-z2-9-]{23}$/);
  await made.getByRole("button", { name: "Copy the password" }).waitFor();
  await shot("people-password");
  await made.getByRole("button", { name: "Done" }).click();
  await live(person("eve").getByText("tenantadmin"));
  await live(said("user eve created with the role tenantadmin"));
});

step("she logs in with it, sees her tenant's people and not the cluster, and is told who she is", async () => {
  await logIn(theirs, "eve", password, slug);
  await menu("Users", theirs).click();
  await person("eve", theirs).getByText("you", { exact: true }).waitFor();
  assert.equal(await menu("Controllers", theirs).count(), 0);
  await person("eve", theirs).getByRole("button", { name: "Delete eve" }).click();
  await theirs.getByRole("dialog").getByText("This is your own account").waitFor();
  await theirs.keyboard.press("Escape");
});

step("she changes her own password: a wrong one is refused, and she stays logged in with the new one", async () => {
  await theirs.getByRole("banner").getByText("Live", { exact: true }).waitFor();
  await theirs.getByRole("banner").getByRole("button", { name: "Change your password" }).click();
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
  await shot("people-own-password", theirs);
  await own.getByLabel("Old password").fill(password);
  await change.click();
  await own.waitFor({ state: "detached" });
  await live(said("eve has a new password · by eve"));
  await theirs.getByRole("banner").getByText("Live", { exact: true }).waitFor();
  await theirs.reload();
  await person("eve", theirs).waitFor();
});

step("another role logs her out, and then she may only look", async () => {
  await person("eve").getByRole("button", { name: "Change the role of eve" }).click();
  const role = dialog("Role of eve");
  const change = role.getByRole("button", { name: "Change role" });
  await until(async () => assert(await change.isDisabled(), "not to the role that she has"));
  await role.getByText("readonly").click();
  await role.getByLabel("Reason").fill("moved on");
  await shot("people-role");
  await change.click();
  await live(person("eve").getByText("readonly"));
  await live(said("eve was given the role readonly"));

  await ended();
  await logIn(theirs, "eve", typed, slug);
  await theirs.getByText("Your role cannot view users").waitFor();
  assert.equal(await people(theirs).count(), 0);
  assert.equal(await menu("Events", theirs).count(), 0);
  assert.equal(await theirs.getByRole("button", { name: /New |Delete/ }).count(), 0);
  await shot("people-readonly", theirs);
});

step("a new password logs her out, and is good", async () => {
  await person("eve").getByRole("button", { name: "New password for eve" }).click();
  const reset = dialog("New password for eve");
  await reset.getByText("Enter manually").click();
  await reset.getByLabel("New password").fill(`${typed} staple`);
  await reset.getByLabel("Confirm password").fill(`${typed} staple`);
  await shot("people-reset");
  await page.keyboard.press("Enter");
  await reset.waitFor({ state: "detached" });
  await live(said(`eve has a new password · by ${controller.user}`));
  await ended();
  await logIn(theirs, "eve", `${typed} staple`, slug);
  await title("Users", theirs).waitFor();
});

step("in light and on a phone all of it is in sight", async () => {
  await page.emulateMedia({ colorScheme: "light" });
  await shot("people-light");
  await page.setViewportSize({ width: 390, height: 844 });
  await shot("people-phone");
  await people().getByRole("button", { name: "New user" }).click();
  await dialog(`New user in ${slug}`).getByText("Enter manually").click();
  await shot("people-phone-create");
  await fitsWidth("nothing scrolls sideways");
  await page.keyboard.press("Escape");
  await page.setViewportSize({ width: 1440, height: 900 });
});

step("she is deleted, and logged out for good", async () => {
  await person("eve").getByRole("button", { name: "Delete eve" }).click();
  await dialog("Delete eve?").getByRole("button", { name: "Delete user" }).click();
  await live(person("eve"), { state: "detached" });
  await live(said("user eve deleted"));
  await ended();
  await logIn(theirs, "eve", `${typed} staple`, slug);
  await theirs.getByRole("alert").waitFor();
});

step("the last superadmin stays: the dialog says so, and asks for nothing", async () => {
  // Elsewhere there may be another one.
  if (!controller.kill) return;
  await everywhere()
    .getByRole("button", { name: `Delete ${controller.user}` })
    .click();
  const remove = dialog(`Delete ${controller.user}?`);
  await remove.getByText("is the last superadmin").waitFor();
  assert.equal(await remove.getByRole("textbox").count(), 0);
  await shot("people-last");
  await page.keyboard.press("Escape");
});

step("a user of the whole cluster is made, and a superadmin changes the own password too", async () => {
  if (!controller.kill) return;
  await everywhere().getByRole("button", { name: "New user" }).click();
  const create = dialog("New cluster-wide user");
  await create.getByLabel("Name").fill("watcher");
  await create.getByRole("button", { name: "Create user" }).click();
  await dialog("watcher can log in").getByRole("button", { name: "Done" }).click();
  await live(everywhere().getByRole("listitem").filter({ hasText: "watcher" }).getByText("auditor"));

  await everywhere().getByRole("button", { name: "Change your password" }).click();
  const own = dialog("Change your password");
  await page.keyboard.type(controller.password);
  await own.getByLabel("New password").fill(typed);
  await own.getByLabel("Confirm password").fill(typed);
  await page.keyboard.press("Enter");
  await own.waitFor({ state: "detached" });
  // It ends the other sessions of the user.
  await changes.getByText("Your session has ended").waitFor();
  await page.reload();
  await everywhere().getByText("watcher", { exact: true }).waitFor();
  await page.goto(`${controller.url}#/~events`);
  await live(said("has a new password", page));
});

step("there were no other errors", () => {
  // The browser itself reports refusals, of which there are some here.
  const refused = (text) => /status of (401|403|409)/.test(text);
  assert.deepEqual(
    complaints.filter((text) => !refused(text)),
    [],
  );
});
