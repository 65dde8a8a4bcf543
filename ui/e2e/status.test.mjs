/** The verdict above the Machines page. */
import assert from "node:assert/strict";
import { axeCheck } from "./axe.mjs";
import { api, controller, errorsExpected, fitsWidth, live, logIn, origin, page, shot, step, title } from "./stage.mjs";

const verdict = () => page.getByRole("region", { name: "Verdict" });
const whatToDo = () => verdict().getByRole("button", { name: "What to do" });

step("a company with a backup is all right", async () => {
  await page.goto(controller.url);
  await api("POST", "/tenants", { slug: "main" });
  await api("POST", "/tenants/main/cvlans", { name: "office" });
  await logIn(page, controller.user, controller.password);
  await verdict().getByText("no controller reports a recent backup").waitFor();

  const data = { name: controller.user, password: controller.password };
  const { accessToken } = await (await page.request.post(`${origin}/api/v1/auth/login`, { data })).json();
  await page.request.get(`${origin}/api/v1/cluster/backup`, { headers: { Authorization: `Bearer ${accessToken}` } });
  await verdict().getByText("all right").waitFor();
  assert.equal(await whatToDo().count(), 0);
  await shot("verdict-ok");
});

step("problems appear at once, as the controller lists them", async () => {
  await api("POST", "/tenants/main/api-keys", { name: "ci", role: "tenantadmin", expiresInSeconds: 3600 });
  await live(verdict().getByText("2 problems need attention"));
  await shot("verdict-closed");
  await whatToDo().click();
  const { items } = await api("GET", "/status");
  for (const { detail } of items) await verdict().getByRole("listitem").getByText(detail).waitFor();
  await verdict().getByText("cvlanctl api-key list").waitFor();
  await axeCheck(page, "verdict", shot);
  await fitsWidth();
  await verdict().getByRole("link", { name: "Open API keys" }).click();
  await title("API keys").waitFor();
});

step("a failed request leaves no earlier verdict", async () => {
  await page.goBack();
  await whatToDo().waitFor();
  await page.route(
    (url) => url.pathname.endsWith("/status"),
    (request) => request.fulfill({ status: 403, json: { code: "forbidden", detail: "not now" } }),
  );
  await verdict().getByText("unknown: not now").waitFor();
  await page.goto("about:blank");
  await errorsExpected(/403/);
});
