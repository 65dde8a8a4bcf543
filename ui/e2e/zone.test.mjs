/** The public zone on the DNS page: its grants, its health, and a real machine's challenge. */
import assert from "node:assert/strict";
import { after } from "node:test";
import { agentStart } from "./agent.mjs";
import { axeCheck } from "./axe.mjs";
import { api, browserErrors, controller, live, loggedEvent, logIn, page, run, shot, step, wgKey } from "./stage.mjs";

const slug = `zone-${run}`;
const tenant = `/tenants/${slug}`;
const ZONE = `${slug}.example.net`;
const WIKI = `wiki.${ZONE}`;
let agent;

const zone = () => page.getByRole("region", { name: "Public zone" });
const wiki = () => page.getByRole("region", { name: "Records" }).getByRole("listitem").filter({ hasText: WIKI });
const dialog = () => page.getByRole("dialog");
const input = (label) => dialog().getByLabel(label, { exact: true });
const press = (name) => page.getByRole("button", { name, exact: true }).click();

async function submit(action) {
  await dialog().getByRole("button", { name: action }).click();
  await dialog().waitFor({ state: "detached" });
}

after(() => agent?.stop());

step("a superadmin sees which records a zone would entitle, and sets it", async () => {
  await api("POST", "/tenants", { slug });
  await api("POST", `${tenant}/cvlans`, { name: "office", ipv4Cidr: "10.86.0.0/24" });
  await api("POST", `${tenant}/nodes`, { cvlan: "office", name: "printer", wgPublicKey: wgKey() });
  const { secret } = await api("POST", `${tenant}/tokens`, { cvlan: "office", maxUses: 1, expiresInSeconds: 600 });
  agent = await agentStart("web", secret);
  // The check queries a closed port of loopback instead of this host's resolver.
  await page.route("**/zone/check", (route) => route.continue({ url: `${route.request().url()}?resolver=127.0.53.1` }));
  await page.goto(`${controller.url}#/${slug}`);
  await logIn(page, controller.user, controller.password);
  await page.getByRole("row").getByRole("link", { name: "web", exact: true }).waitFor();
  await api("POST", `${tenant}/names`, { cvlan: "office", name: WIKI, to: ["web", "printer"] });
  await page.goto(`${controller.url}#/${slug}/~dns`);
  await press("Set a zone");
  await input("Zone").fill(ZONE);
  await input("Name servers").fill("<b>ctl</b>");
  await dialog().getByText(`${WIKI}: web`, { exact: true }).waitFor();
  await dialog().getByText(`${ZONE}. NS <b>ctl</b>.`).waitFor();
  await press("Save");
  await input("Name servers").and(page.locator("[aria-invalid=true]")).fill("ctl.example.net");
  await axeCheck(page, "zone-set", shot);
  await submit("Save");
  await zone().getByText(`${ZONE}. NS ctl.example.net.`).waitFor();
  await zone().getByRole("status").getByText("Unknown").waitFor();
  await zone().getByRole("listitem").filter({ hasText: "Delegation" }).getByText("--resolver ADDRESS").waitFor();
  await Promise.all([page.waitForRequest(/zone\/check/), press("Check again")]);
});

step("a record says that it is a grant, and shows its command and its last challenge", async () => {
  await press("New record");
  await input("Name").fill(`*.apps.${ZONE}`);
  await dialog().getByText(`certificates for apps.${ZONE} and *.apps.${ZONE}.`).waitFor();
  await submit("Cancel");
  await wiki().getByText("web can obtain certificates. No challenge yet.").waitFor();
  await press(`Show command for ${WIKI}`);
  await dialog().getByText(`'cvlancli acme-hook' -d ${WIKI}`).waitFor();
  await submit("Done");
  await agent.cli("acme-hook", "present", `_acme-challenge.${WIKI}.`, "a".repeat(43));
  await live(wiki().getByText(/Last challenge: .*, by web\./));
  await axeCheck(page, "zone", shot);
  await page.goto(`${controller.url}#/${slug}/~events?show=raw`);
  await loggedEvent(`web published a certificate challenge for ${WIKI}`, page).waitFor();
});

step("the past has no check, and the plan that restores a record names its grant", async () => {
  const [{ id }] = (await api("GET", `${tenant}/names`)).items;
  const past = (await api("GET", `${tenant}/zone`)).revision;
  await api("DELETE", `${tenant}/names/${id}`);
  await page.goto(`${controller.url}#/${slug}/~dns?at=${past}`);
  await zone().waitFor();
  assert.equal(await zone().getByRole("button").count(), 1, "only the button that copies");
  await press(`Restore DNS record ${WIKI}…`);
  await dialog().getByRole("region", { name: "Certificates" }).getByText("web can obtain certificates").waitFor();
  assert.equal(await dialog().getByRole("region", { name: "Not restored" }).count(), 0);
  await submit(/^Restore/);
});

step("without the zone, the record stays and grants nothing", async () => {
  await page.goto(`${controller.url}#/${slug}/~dns`);
  await wiki().getByText("can obtain").waitFor();
  await press("Remove zone");
  await submit("Remove zone");
  await live(wiki().filter({ hasNotText: "can obtain" }));
  await page.getByRole("button", { name: "Set a zone" }).waitFor();
  assert.deepEqual(
    browserErrors.filter((line) => !/status of 4\d\d/.test(line)),
    [],
  );
});
