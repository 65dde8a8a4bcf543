/** Time travel: a rule is widened and a device is deleted. An administrator finds both changes, and undoes them. */
import assert from "node:assert/strict";
import { axeCheck } from "./axe.mjs";
import {
  api,
  browserErrors,
  contextNew,
  controller,
  fitsWidth,
  live,
  loggedEvent,
  logIn,
  menu,
  page,
  pageOpen,
  run,
  settled,
  shot,
  step,
  tabOpen,
  title,
  wgKey,
} from "./stage.mjs";
import { until } from "./wait.mjs";

const slug = `time-${run}`;
const tenant = `/tenants/${slug}`;
const PASSWORD = "correct horse battery";

const region = (name, of = page) => of.getByRole("region", { name, exact: true });
const bar = () => region("Time bar");
const differences = (of = page) => region("Differences from now", of);
const banner = () => region("Change awaiting confirmation");
const machine = (name) => page.getByRole("row").getByRole("link", { name, exact: true });
const moment = () => new URLSearchParams(page.url().split("?")[1]).get("at");
const ports = async () => (await api("GET", `${tenant}/policy`)).rules[0].allow;
const ruleSet = (allow, reason) =>
  api(
    "PUT",
    `${tenant}/policy`,
    { rules: [{ name: "db", from: ["tag:app"], to: ["tag:db"], allow: [allow] }] },
    reason,
  );

/** The reads of the page while `action` runs. */
async function readsOf(action) {
  const urls = [];
  const note = (request) => request.method() === "GET" && urls.push(new URL(request.url()));
  page.on("request", note);
  await action();
  page.off("request", note);
  return urls.filter(({ pathname }) => pathname.startsWith("/api/"));
}

let printer;
let pastUrl;

step("a rule is widened, and a device is deleted", async () => {
  await page.goto(`${controller.url}#/${slug}/~events`);
  await api("POST", "/tenants", { slug });
  await api("POST", `${tenant}/cvlans`, { name: "prod", ipv4Cidr: "10.85.0.0/24" });
  const tags = { db: "db", web: "app", ci: "ci", printer: "office", scanner: "office" };
  const items = Object.entries(tags).map(([name, tag]) => ({ cvlan: "prod", name, tags: [tag], wgPublicKey: wgKey() }));
  await api("POST", `${tenant}/nodes:bulk`, { items });
  for (const role of ["auditor", "member"])
    await api("POST", `${tenant}/users`, { name: role, role, password: PASSWORD });
  await ruleSet("tcp/5432");
  await logIn(page, controller.user, controller.password);
  await loggedEvent("5 nodes", page).waitFor();
  printer = await api("GET", `${tenant}/nodes/printer`);
  await ruleSet("all", "debugging the migration");
  await api("DELETE", `${tenant}/nodes/printer`, undefined, "sold");
  await api("PATCH", `${tenant}/nodes/web`, { name: "www" });
  await live(loggedEvent("www", page));
  // The five machines were added by one command.
  assert.equal(
    await region("Events")
      .getByRole("article")
      .filter({ hasText: /added.*machine/ })
      .count(),
    1,
  );
  await axeCheck(page, "time-events", shot);
});

step("the controller finds the change, with its values before and after", async () => {
  await page.getByRole("searchbox").fill("today migration");
  await page.getByText("The whole log was searched.").waitFor();
  const line = region("Events").getByRole("article");
  assert.equal(await line.count(), 1);
  assert.equal(await line.getByRole("deletion").textContent(), "tcp/5432");
  assert.equal(await line.getByRole("insertion").textContent(), "all");
  await line.getByRole("link", { name: "View at this time" }).click();
  await bar()
    .getByText(/Next: .*printer.*sold/)
    .waitFor();
});

step("every page shows the moment, also after a reload, and offers no edit", async () => {
  const before = moment();
  await bar().getByRole("button", { name: "Previous change" }).click();
  await bar()
    .getByText(/Next: .*debugging the migration/)
    .waitFor();
  assert.equal(Number(moment()), Number(before) - 1);
  const reads = await readsOf(async () => {
    await page.reload();
    for (const name of ["Networks", "Rollouts", "Users", "API keys", "Vrouters", "Access rules", "Machines"]) {
      await pageOpen(name);
      await title(name).waitFor();
      await settled();
      assert.equal(Number(moment()), Number(before) - 1, name);
      const edits = page
        .getByRole("main")
        .getByRole("button", { name: /^(New|Add|Create|Edit|Delete|Rule|Route|Token)\b/ });
      assert.deepEqual(await edits.allTextContents(), [], name);
    }
  });
  const lists = reads.filter(({ pathname }) => /\/(nodes:columns|cvlans|policy|users|tokens|routes)$/.test(pathname));
  assert.equal(new Set(lists.map(({ searchParams }) => searchParams.get("at"))).size, 1);
  await machine("printer").waitFor();
  await machine("web").waitFor();
  pastUrl = page.url();
  await pageOpen("Controllers");
  await title("The cluster status has no history").waitFor();
  await page.goBack();
});

step("the deleted device is restored from the list of differences", async () => {
  const row = (text) => differences().getByRole("listitem").filter({ hasText: text });
  assert.match(await row("printer").textContent(), new RegExp(`^deleted machine printer.*${controller.user}.*sold`));
  assert.equal(await row("www").getByRole("deletion").textContent(), "web");
  await axeCheck(page, "time-past", shot);
  await page.setViewportSize({ width: 390, height: 844 });
  await fitsWidth("the time bar");
  await page.setViewportSize({ width: 1440, height: 900 });
  await row("printer").getByRole("button", { name: "Restore" }).click();
  const dialog = page.getByRole("dialog", { name: "Restore machine printer?" });
  await region("Planned changes", dialog).getByText(printer.ipv4).waitFor();
  await dialog.getByLabel("Reason").fill("not sold after all");
  await dialog.getByRole("button", { name: "Restore" }).click();
  await row("printer").waitFor({ state: "detached" });
  const { id, ipv4, wgPublicKey } = await api("GET", `${tenant}/nodes/printer`);
  assert.deepEqual([id, ipv4, wgPublicKey], [printer.id, printer.ipv4, printer.wgPublicKey]);
  await page.keyboard.press("Escape");
  await machine("www").waitFor();
  await machine("printer").waitFor();
  assert.deepEqual([moment(), await bar().count(), await differences().count()], [null, 0, 0]);
});

step("a revert plans again after a conflict, and awaits confirmation", async () => {
  await menu("Access rules").click();
  await tabOpen("History");
  await page.getByRole("article").filter({ hasText: "migration" }).getByRole("button", { name: "Revert" }).click();
  const dialog = page.getByRole("dialog", { name: /^Revert change/ });
  await region("Preview", dialog).getByText("www loses access to db").waitFor();
  await axeCheck(page, "time-revert", shot);
  await ruleSet("tcp/1-9999");
  await dialog.getByRole("button", { name: "Revert" }).click();
  await dialog.getByText("The settings changed after the plan was made.").waitFor();
  await region("Not restored", dialog).waitFor();
  await shot("time-conflict");
  assert.deepEqual(await ports(), ["tcp/1-9999"]);
  await dialog.getByLabel("Also overwrite").check();
  await region("Planned changes", dialog).getByText("tcp/1-9999").waitFor();
  await dialog.getByLabel("unless I confirm").check();
  await dialog.getByRole("button", { name: "Revert" }).click();
  await live(banner().getByRole("insertion").getByText("tcp/5432"));
  await page.getByRole("article").getByText("awaiting confirmation", { exact: true }).waitFor();
  await axeCheck(page, "time-pending", shot);
  await banner().getByRole("button", { name: "Confirm" }).click();
  await banner().waitFor({ state: "detached" });
  await page.getByRole("article").getByText("awaiting confirmation", { exact: true }).waitFor({ state: "detached" });
  assert.deepEqual(await ports(), ["tcp/5432"]);
});

step("a pending change is rolled back, and a restored machine appears live", async () => {
  await menu("Machines").click();
  await api("PATCH", `${tenant}/nodes/ci?confirmWithin=300`, { name: "runner" });
  await live(machine("runner"));
  await banner().getByRole("button", { name: "Roll back" }).click();
  await live(machine("ci"));
  await api("DELETE", `${tenant}/nodes/scanner`);
  await live(machine("scanner"), { state: "detached" });
  const [{ firstSeq }] = (await api("GET", `/log/changes?tenant=${slug}&limit=1`)).items;
  await api("POST", `${tenant}/revert`, { event: firstSeq });
  await live(machine("scanner"));
});

step("the slider loads one moment per drag, and works by keyboard", async () => {
  await page.getByRole("banner").getByRole("button", { name: "Now" }).click();
  const slider = bar().getByRole("slider");
  const { x, y, width } = await slider.boundingBox();
  const reads = await readsOf(async () => {
    await page.mouse.move(x + width - 8, y + 20);
    await page.mouse.down();
    await page.mouse.move(x + width / 2, y + 20, { steps: 30 });
    await page.mouse.up();
    await differences().waitFor();
  });
  const dragged = moment();
  const resolved = reads.filter(({ searchParams }) => searchParams.get("at") && !searchParams.get("at").includes("@"));
  assert.deepEqual(
    resolved.map(({ searchParams }) => searchParams.get("at")),
    [dragged],
  );
  await page.keyboard.press("ArrowLeft");
  await until(() => assert(Date.parse(moment()) < Date.parse(dragged)));
  await page.keyboard.press("Escape");
  await bar().waitFor({ state: "detached" });
  await page.getByRole("banner").getByText("Live", { exact: true }).waitFor();
  assert.equal(await page.evaluate(() => document.activeElement.textContent), "Now");
  assert.deepEqual(
    browserErrors.filter((text) => !text.includes("status of 409")),
    [],
  );
});

step("a moment that cannot be shown leads back to now", async () => {
  await page.goto(`${controller.url}#/${slug}?at=teatime`);
  await page.getByRole("alert").getByText("moment_invalid").waitFor();
  await bar().getByLabel("Date and time").fill("2999-01-01T00:00");
  await page.keyboard.press("Enter");
  await page.getByRole("alert").getByText("moment_in_future").waitFor();
  await axeCheck(page, "time-invalid", shot);
  await page.getByRole("main").getByRole("button", { name: "Back to now" }).click();
  await machine("www").waitFor();
});

step("an auditor sees the past but cannot revert, and a member has no past", async () => {
  for (const role of ["auditor", "member"]) {
    const context = await contextNew();
    const theirs = await context.newPage();
    await theirs.goto(pastUrl);
    await logIn(theirs, role, PASSWORD, slug);
    if (role === "auditor") {
      await differences(theirs).getByRole("insertion").getByText("www").waitFor();
      assert.equal(await differences(theirs).getByRole("button").count(), 0);
    } else {
      await theirs.getByRole("alert").getByText("forbidden", { exact: true }).waitFor();
      assert.equal(await region("Time bar", theirs).count(), 0);
      await theirs.getByRole("button", { name: "Back to now" }).click();
      await title("Machines", theirs).waitFor();
      assert.equal(await theirs.getByRole("banner").getByRole("button", { name: "Now" }).count(), 0);
    }
    await context.close();
  }
});

step("a tenant's revert undoes only the selected revocations", async () => {
  const [{ lastSeq }] = (await api("GET", `/log/changes?tenant=${slug}&limit=1`)).items;
  for (const name of ["ci", "scanner"]) await api("PATCH", `${tenant}/nodes/${name}`, { status: "disabled" }, "stolen");
  await page.goto(`${controller.url}#/${slug}/~events?at=${lastSeq}`);
  await page.getByRole("button", { name: "Revert all…" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("Also undo the revocation of scanner").check();
  await region("Planned changes", dialog).getByText("scanner").waitFor();
  await region("Not restored", dialog).getByText("reason: stolen").waitFor();
  await axeCheck(page, "time-revocations", shot);
  await dialog.getByRole("button", { name: "Revert" }).click();
  await dialog.waitFor({ state: "detached" });
  assert.equal((await api("GET", `${tenant}/nodes/scanner`)).status, "active");
  assert.equal((await api("GET", `${tenant}/nodes/ci`)).status, "disabled");
});

step("a tenant's revert leaves a stolen device deleted, and undoes a plain deletion only on request", async () => {
  const [{ lastSeq }] = (await api("GET", `/log/changes?tenant=${slug}&limit=1`)).items;
  const dialog = page.getByRole("dialog");
  await page.goto(`${controller.url}#/${slug}/prod/scanner`);
  await region("Machine scanner").getByRole("button", { name: "Delete" }).click();
  await dialog.getByLabel("It was lost or stolen").check();
  await dialog.getByRole("button", { name: "Delete machine" }).click();
  await dialog.waitFor({ state: "detached" });
  await api("DELETE", `${tenant}/nodes/printer`, undefined, "sold");
  await api("PATCH", `${tenant}/nodes/www`, { name: "shop" });

  await page.goto(`${controller.url}#/${slug}/~events?at=${lastSeq}`);
  await page.getByRole("button", { name: "Revert all…" }).click();
  await region("Edits that this undoes", dialog).getByText("reason: sold").waitFor();
  assert(await dialog.getByRole("button", { name: "Revert" }).isDisabled());
  await axeCheck(page, "time-overwrite", shot);
  await dialog.getByLabel("Undo 1 edit").click();
  await dialog.getByLabel("Also undo the revocation of scanner").waitFor();
  await dialog.getByRole("button", { name: "Revert" }).click();
  await dialog.waitFor({ state: "detached" });
  const { items } = await api("GET", `${tenant}/nodes`);
  assert.deepEqual(items.map(({ name }) => name).sort(), ["ci", "db", "printer", "www"]);
});
