import { expect, it } from "vitest";
import { OWN_CVLAN, OWN_CVLAN_LIST, OWN_NODE, USER } from "../../gen/api";
import { routeParse } from "../../lib/route";
import { joinCode, joinLinkParse, listenerUrl } from "./join-link";
import { expiresSoon, isOwnPage, joinCommand, joinMethods, nameOfHost, nameOfText, ownCondition } from "./model";

const KEY = Buffer.alloc(32, 0xfb);
const STATE = "a-b_0123456789ABCDEFGH";
const link = (rest: string) => joinLinkParse(`key=${KEY.toString("base64url")}&name=Laptop&${rest}`);

it("a join link has a WireGuard key, and a listener unless the code is pasted", () => {
  expect(link("")).toEqual({ wgPublicKey: KEY.toString("base64"), name: "laptop", listener: undefined });
  expect(link(`port=40000&state=${STATE}`)?.listener).toEqual({ port: 40_000, state: STATE });
});

it.each(["", "80", "65536", "-2000", "2e3", "0x800", "2000.5", "2000/x", "2000@example.test", "2000%0A"])(
  "the port %j invalidates a link instead of selecting the paste mode",
  (port) => expect(link(`port=${port}&state=${STATE}`)).toBeUndefined(),
);

it.each(["", "short", `${STATE}%26code=x`, "x".repeat(129)])("the state %j invalidates a link", (state) =>
  expect(link(`port=40000&state=${state}`)).toBeUndefined(),
);

it.each(["", "key=", `key=${"A".repeat(42)}`, `key=${"A".repeat(44)}`])("%j has no key", (query) =>
  expect(joinLinkParse(query)).toBeUndefined(),
);

it("the listener receives the response as base64url", () => {
  const response = { token: "cvj_???>>>", controllers: ["https://büro.example:9443"] };
  const url = new URL(listenerUrl({ port: 40_000, state: STATE }, joinCode(response)));
  const code = url.searchParams.get("code") ?? "";
  expect([url.origin, url.searchParams.get("state")]).toEqual(["http://127.0.0.1:40000", STATE]);
  expect(code).toBe(Buffer.from(JSON.stringify(response)).toString("base64url"));
});

it.each([
  ["Adas-Laptop.local", "adas-laptop"],
  ["_ada's pc_", "adas-pc"],
  ["日本", ""],
  [`${"a".repeat(62)}-b`, "a".repeat(62)],
])("the host %j proposes the name %j", (host, name) => expect(nameOfHost(host)).toBe(name));

it.each([
  ["basic", "#/acme/~users?at=2h", true],
  ["member", "#/acme", false],
  ["member", "#/~my-machines", true],
  ["member", "#/join?key=x", true],
  ["superadmin", "#/renew?node=x", true],
  // Tenants may have these names.
  ["superadmin", "#/join", false],
  ["superadmin", "#/renew/office?node=x", false],
])("a %s at %s gets the pages for own machines: %s", (role, hash, expected) =>
  expect(isOwnPage({ ...USER, role }, routeParse(hash))).toBe(expected),
);

it("the join command is safe to paste into a shell", () => {
  expect(joinCommand("https://[::1]:8443/", "acme")).toBe(
    "sudo cvlancli join 'https://[::1]:8443' --tenant acme --forward-trusted-only",
  );
});

it("a key is about to expire in its last three days", () => {
  const node = { ...OWN_NODE, keyExpiresAt: "2030-01-10T04:00:00Z" };
  const times = ["2030-01-07T03:59:00Z", "2030-01-07T04:01:00Z"].map(Date.parse);
  expect(times.map((now) => expiresSoon(node, now))).toEqual([false, true]);
  expect(expiresSoon(OWN_NODE, 0)).toBe(false);
});

it.each(["expired", "pending_approval", "disabled", "faulty"])("the state %s has a remedy", (state) =>
  expect(ownCondition({ ...OWN_NODE, state }, 0).remedy).toBeDefined(),
);

it.each([
  ["Ann's iPhone", "anns-iphone"],
  ["Ann’s iPhone 16 (work)", "anns-iphone-16-work"],
  ["Zoë's M4.2", "zoes-m4-2"],
  [` ${"a".repeat(63)}`, "a".repeat(63)],
  ["!?", ""],
])("the text %j becomes the name %j", (text, name) => expect(nameOfText(text)).toBe(name));

it.each([
  ["iOS", true, true, "app", ["phone", "computer", "agent"]],
  ["iOS", false, true, "phone", ["computer", "agent"]],
  ["Windows", false, true, "computer", ["phone", "agent"]],
  ["Linux", true, false, "agent", ["app"]],
  ["Android", false, false, undefined, ["agent"]],
] as const)(
  "%s with apps %s and devices %s gets the method %s",
  (system, acceptsApps, acceptsDevices, best, others) => {
    const options = { ...OWN_CVLAN_LIST, items: [{ ...OWN_CVLAN, acceptsApps, acceptsDevices }] };
    expect(joinMethods(options, system)).toEqual({ best, others });
  },
);
