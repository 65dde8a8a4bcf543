/** The Webhooks page, with a receiver on loopback that verifies signatures. */
import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { after } from "node:test";
import { axeCheck } from "./axe.mjs";
import { api, controller, fitsWidth, logIn, page, pageOpen, run, shot, step } from "./stage.mjs";

const slug = `hooks-${run}`;
let secret = "";

const receiver = createServer(async (request, response) => {
  const { headers } = request;
  const content = `${headers["webhook-id"]}.${headers["webhook-timestamp"]}.${await text(request)}`;
  const key = Buffer.from(secret.replace("whsec_", ""), "base64");
  const signature = createHmac("sha256", key).update(content).digest("base64");
  response.writeHead(headers["webhook-signature"] === `v1,${signature}` ? 204 : 401, { connection: "close" }).end();
});
after(() => receiver.close());

const dialog = () => page.getByRole("dialog");
const press = (name) => page.getByRole("button", { name, exact: true }).click();

async function readSecret() {
  const shown = await dialog()
    .getByText(/^whsec_/)
    .textContent();
  await press("Done");
  return shown;
}

step("a new webhook shows its secret once, and never its URL", async () => {
  await once(receiver.listen(0, "127.0.0.1"), "listening");
  await api("POST", "/tenants", { slug });
  await page.goto(`${controller.url}#/${slug}`);
  await logIn(page, controller.user, controller.password);
  await pageOpen("Webhooks");
  await press("New webhook");
  await dialog().getByLabel("Name").fill("chat");
  await dialog().getByLabel("URL", { exact: true }).fill(`http://127.0.0.1:${receiver.address().port}/hush`);
  await dialog().getByLabel("A machine goes offline").check();
  await press("Create webhook");
  await dialog().getByText("its address is not public").waitFor();
  await axeCheck(page, "webhook-form", shot);

  await dialog().getByText("Tags, delay and security").click();
  await dialog().getByLabel("Allow private addresses").check();
  await press("Create webhook");
  secret = await readSecret();
  await page.getByText("node.key_expiring, node.offline, node.online").waitFor();
  assert.doesNotMatch(await page.content(), /hush|whsec_/);
});

step("a test fails after a new secret, until the receiver has it", async () => {
  await press("Send test to chat");
  await page.getByText("webhook.test was delivered: HTTP 204").waitFor();

  await press("Edit webhook chat");
  await dialog().getByText("Tags, delay and security").click();
  await dialog().getByLabel("Replace the signing secret").check();
  await press("Save");
  const next = await readSecret();
  await press("Send test to chat");
  await page.getByText("failed: the receiver returned 401").waitFor();
  await axeCheck(page, "webhooks", shot);

  secret = next;
  await press("Send test to chat");
  await page.getByText("webhook.test was delivered").waitFor();
});

step("a webhook is deleted at phone width", async () => {
  await page.setViewportSize({ width: 375, height: 700 });
  await shot("webhooks-phone");
  await fitsWidth("webhooks");
  await press("Delete webhook chat");
  await press("Delete webhook");
  await page.getByText("No webhooks yet").waitFor();
});
