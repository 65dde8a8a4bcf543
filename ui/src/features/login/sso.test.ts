/** A login at a provider. Each page load has new modules, and the tab keeps its session storage. */
import { createHash } from "node:crypto";
import { afterEach, beforeEach, expect, it, vi } from "vitest";

const ORIGIN = "https://vpn.example";
const CORP = { name: "corp", startUrl: `${ORIGIN}/api/v1/auth/start?tenant=acme&provider=corp` };
const LOGIN = { tenant: "acme", returnTo: "#/acme/office?q=db" };

let visited: URL[];
let redeemed: { grant: string; verifier: string }[];

beforeEach(() => {
  [visited, redeemed] = [[], []];
  sessionStorage.clear();
  vi.stubGlobal("window", { dispatchEvent: () => {} });
  vi.stubGlobal("HashChangeEvent", Event);
  vi.stubGlobal("history", { replaceState: (_: null, __: string, hash: string) => Object.assign(location, { hash }) });
  vi.stubGlobal("fetch", async (_: string, { body }: RequestInit) => {
    redeemed.push(JSON.parse(String(body)));
    if (redeemed.at(-1)?.grant !== "good") return Response.json({ code: "x", detail: "expired" }, { status: 401 });
    return Response.json({ accessToken: "access", refreshToken: "refresh", user: { name: "ada" } });
  });
});

afterEach(() => {
  vi.unstubAllGlobals();
  vi.resetModules();
  sessionStorage.clear();
});

async function load(hash: string, origin = ORIGIN) {
  vi.resetModules();
  const assign = (url: string) => visited.push(new URL(url));
  vi.stubGlobal("location", { origin, href: `${origin}/${hash}`, hash, assign });
  const [sso, { session }] = [await import("./sso"), await import("../../api/session")];
  await sso.ssoFinish();
  return { ...sso, session: session.get() };
}

it("the verifier matches the challenge, is used once, and the user returns to the page", async () => {
  await (await load(LOGIN.returnTo)).ssoStart(CORP, LOGIN);
  const returned = await load("#/login?grant=good");
  const verifier = redeemed[0]?.verifier ?? "";
  expect(visited[0]?.searchParams.get("challenge")).toBe(createHash("sha256").update(verifier).digest("base64url"));
  expect(visited[0]?.href).not.toContain(verifier);
  expect([returned.session.state, location.hash, returned.loginIsRecent()]).toEqual(["in", LOGIN.returnTo, true]);

  const again = await load("#/login?grant=good");
  expect([again.session.state, location.hash, again.loginIsRecent()]).toEqual(["restoring", "#/", false]);
  expect(redeemed).toHaveLength(1);
});

it("a grant that this tab did not request is not redeemed", async () => {
  const { session } = await load("#/login?grant=good");
  expect([session, redeemed, location.hash]).toEqual([{ state: "out", why: expect.any(String) }, [], "#/"]);
});

it("a refused grant leaves the URL, and the form shows the cause", async () => {
  await (await load("")).ssoStart(CORP, LOGIN);
  const { session } = await load("#/login?grant=old");
  expect([session, location.hash]).toEqual([{ state: "out", why: expect.stringContaining("expired") }, LOGIN.returnTo]);
});

it("a login at another address first moves to the provider's web URL", async () => {
  await (await load("", "https://10.0.0.1:8443")).ssoStart(CORP, LOGIN);
  expect([visited.join(), sessionStorage.length]).toEqual([`${ORIGIN}/#/acme/office?q=db&tenant=acme`, 0]);
});
