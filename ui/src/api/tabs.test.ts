/** Several tabs, each with its own modules and session storage. The test delivers their messages. */
import { afterEach, beforeEach, expect, it, vi } from "vitest";

function storage() {
  const kept = new Map<string, string>();
  return {
    kept,
    getItem: (key: string) => kept.get(key) ?? null,
    setItem: (key: string, value: string) => void kept.set(key, value),
    removeItem: (key: string) => void kept.delete(key),
  };
}

class Channel {
  onmessage = (_: { data: unknown }) => {};
  sent: unknown[] = [];
  constructor() {
    channel = this;
  }
  postMessage(data: unknown) {
    this.sent.push(data);
  }
}

let channel: Channel;
let local: ReturnType<typeof storage>;
/** Delays the responses to refreshes. */
let delay: Promise<void> | undefined;

beforeEach(() => {
  vi.useFakeTimers();
  [local, delay] = [storage(), undefined];
  vi.stubGlobal("localStorage", local);
  vi.stubGlobal("BroadcastChannel", Channel);
  vi.stubGlobal("fetch", async (url: string, { body }: RequestInit) => {
    if (url.endsWith("/logout")) throw new TypeError("the controller is down");
    const { name, refreshToken = `refresh-${name}` } = JSON.parse(String(body));
    if (!name) await delay;
    return Response.json({ accessToken: "access", refreshToken, user: { id: refreshToken } });
  });
});

afterEach(() => {
  vi.unstubAllGlobals();
  vi.useRealTimers();
});

async function tabOpen(own = storage()) {
  vi.resetModules();
  vi.stubGlobal("sessionStorage", own);
  const api = await import("./session");
  api.sessionShare();
  return { ...api, own, channel, state: () => api.session.get().state };
}

const receive = (data: unknown) => channel.onmessage({ data });

it("a tab offers its token to a new one, and keeps it out of the local storage", async () => {
  const tab = await tabOpen();
  receive({ kind: "request" });
  expect(tab.channel.sent).toEqual([{ kind: "request" }]);
  await tab.login("ada", "secret", "");
  receive({ kind: "request" });
  expect(tab.channel.sent.slice(1)).toEqual(["login", "offer"].map((kind) => ({ kind, refreshToken: "refresh-ada" })));
  expect([...local.kept]).toEqual([]);
});

it("a new tab shows the form without an offer, and accepts a late one", async () => {
  const tab = await tabOpen();
  expect(tab.state()).toBe("asking");
  await vi.runAllTimersAsync();
  expect(tab.state()).toBe("out");
  receive({ kind: "offer", refreshToken: "refresh-ada" });
  await vi.waitFor(() => expect(tab.session.get()).toMatchObject({ user: { id: "refresh-ada" } }));
});

it("a logout in another tab wins over a refresh that is under way", async () => {
  const tab = await tabOpen();
  await tab.login("ada", "secret", "");
  let respond = () => {};
  delay = new Promise((resolve) => {
    respond = resolve;
  });
  const renewed = tab.renew();
  receive({ kind: "logout" });
  respond();
  await renewed;
  expect([tab.state(), tab.own.kept.size]).toEqual(["out", 0]);
});

it("a tab that missed a logout drops its token, although the controller missed it too", async () => {
  const unloaded = await tabOpen();
  await unloaded.login("ada", "secret", "");
  expect((await tabOpen(unloaded.own)).state()).toBe("restoring");
  const other = await tabOpen();
  await other.login("ada", "secret", "");
  await other.logout();
  expect(other.channel.sent.at(-1)).toEqual({ kind: "logout" });
  const reloaded = await tabOpen(unloaded.own);
  expect([reloaded.state(), reloaded.own.kept.size]).toEqual(["asking", 0]);
});
