/** Live updates against a mocked fetch(): interrupted streams, late responses and expired sessions. */
import { QueryClient, QueryObserver } from "@tanstack/react-query";
import { afterEach, beforeEach, describe, expect, it, vi } from "vitest";
import type { LogEvent, Node } from "../api/types";
import { CVLAN_ID, event, nodeCreated, nodeDeleted, TENANT_ID } from "../features/fixtures";
import type { Snapshot } from "./fold";

const EPOCH = "e".repeat(32);
const OTHER = "f".repeat(32);
const KEY = ["nodes", TENANT_ID, CVLAN_ID, ""];

/** The tests run on a fake clock, which each check advances by `interval`. Only a broken page reaches the limit. */
const WAIT = { timeout: 60_000, interval: 10 };
const until = (check: () => void) => vi.waitFor(check, WAIT);

interface Stream {
  from: number;
  push(...events: LogEvent[]): void;
  presence(nodeId: string, online: boolean, faults?: object[]): void;
  state(nodeId: string, state: string, seq: number): void;
  cut(): void;
}

/** A fake controller with a log and open streams. */
class Controller {
  epoch = EPOCH;
  seq = 0;
  nodes: Node[] = [];
  streams: Stream[] = [];
  requests: { method: string; path: string; headers: Headers; body: string }[] = [];
  /** Accepted access tokens. */
  valid = new Set(["access-1"]);
  refreshes = 0;
  forbidden = false;
  /** Delays a response until it is released. */
  hold: Promise<void> | undefined;

  fetch = async (url: string, init: RequestInit): Promise<Response> => {
    const path = url.replace("/api/v1", "");
    const headers = new Headers(init.headers);
    this.requests.push({ method: init.method ?? "GET", path, headers, body: String(init.body ?? "") });
    const reply = (body: unknown, status = 200) =>
      new Response(JSON.stringify(body), {
        status,
        headers: { "Content-Type": "application/json", "Cvlan-Checkpoint": `${this.epoch}.${this.seq}` },
      });
    if (path === "/auth/login" || path === "/auth/refresh") {
      if (path === "/auth/refresh") this.refreshes += 1;
      const accessToken = `access-${this.refreshes + 1}`;
      this.valid = new Set([accessToken]);
      return reply({ accessToken, refreshToken: "refresh", expiresInSeconds: "900", user: { id: "u", name: "ada" } });
    }
    const token = headers.get("Authorization")?.replace("Bearer ", "") ?? "";
    if (!this.valid.has(token)) return reply({ code: "token_expired", title: "Log in again" }, 401);
    if (path === "/me") return reply({ id: "u" });
    if (path.startsWith("/log/events")) {
      if (this.forbidden) return reply({ code: "forbidden", title: "Forbidden" }, 403);
      return this.#stream(path, init.signal ?? undefined);
    }
    const snapshot = reply({ items: this.nodes });
    await this.hold;
    return snapshot;
  };

  #stream(path: string, signal: AbortSignal | undefined): Response {
    const encoder = new TextEncoder();
    const streams = this.streams;
    const body = new ReadableStream<Uint8Array>({
      start(controller) {
        const send = (text: string) => controller.enqueue(encoder.encode(text));
        streams.push({
          from: Number(new URLSearchParams(path.split("?")[1]).get("from")),
          push: (...events) => {
            for (const e of events) send(`id: ${e.seq}\nevent: event\ndata: ${JSON.stringify(e)}\n\n`);
          },
          presence: (nodeId, online, faults) =>
            send(`event: presence\ndata: ${JSON.stringify({ nodeId, online, faults })}\n\n`),
          state: (nodeId, state, seq) =>
            send(`event: state\ndata: ${JSON.stringify({ nodeId, state, attention: "", seq: String(seq) })}\n\n`),
          cut: () => controller.close(),
        });
        signal?.addEventListener("abort", () => controller.error(new DOMException("aborted", "AbortError")));
      },
    });
    return new Response(body, { headers: { "Cvlan-Checkpoint": `${this.epoch}.${this.seq}` } });
  }
}

const node = (id: string): Node => ({ id, cvlanId: CVLAN_ID, name: id, online: false, tokenId: "t" }) as Node;

async function setUp(controller: Controller) {
  vi.resetModules();
  sessionStorage.clear();
  vi.stubGlobal("window", new EventTarget());
  vi.stubGlobal("fetch", controller.fetch);
  const session = await import("../api/session");
  const { live, liveStart, EVENTS_BEFORE } = await import("./live");
  const { listRead } = await import("../live/list");
  const { nodeList } = await import("../gen/api");
  const { FOLDS } = await import("../features/registry");
  await session.login("ada", "secret", "");
  const client = new QueryClient({
    defaultOptions: { queries: { retry: false, staleTime: Number.POSITIVE_INFINITY, networkMode: "always" } },
  });
  const observer = new QueryObserver<Snapshot<Node>>(client, {
    queryKey: KEY,
    queryFn: ({ signal }) => listRead({ ...nodeList, path: "/nodes" }, { tenant: "" }, 1000, signal),
  });
  const unsubscribe = observer.subscribe(() => {});
  const stop = liveStart(client, FOLDS);
  after.push(stop, unsubscribe, () => client.clear());
  const names = () =>
    client.getQueryData<Snapshot<Node>>(KEY)?.items.map(({ id, online }) => `${id}${online ? "+" : ""}`);
  const stream = (at: number) => vi.waitUntil(() => controller.streams[at], WAIT);
  const seqs = () => live.get().events.map(({ seq }) => Number(seq));
  return { session, live, client, names, stream, seqs, EVENTS_BEFORE };
}

const after: (() => void)[] = [];
let controller: Controller;

beforeEach(() => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval", "Date"] });
  controller = new Controller();
});
afterEach(() => {
  for (const undo of after.splice(0)) undo();
  vi.unstubAllGlobals();
  vi.useRealTimers();
  // Other test files share this module registry, and must not inherit a session.
  vi.resetModules();
  sessionStorage.clear();
});

describe("the stream", () => {
  it("begins shortly before the newest event and folds what comes into the lists", async () => {
    controller.seq = 1_000;
    controller.nodes = [node("a")];
    const { stream, names, seqs, live, EVENTS_BEFORE } = await setUp(controller);
    const first = await stream(0);
    expect(first.from).toBe(1_000 - EVENTS_BEFORE + 1);
    await until(() => expect(names()).toEqual(["a"]));
    first.push(nodeDeleted(999, "a"), nodeCreated(1_001, "b"));
    // Event 999 is in the timeline, but the list was read after it.
    await until(() => expect(names()).toEqual(["a", "b"]));
    expect(seqs()).toEqual([999, 1_001]);
    expect(live.get().link).toBe("live");
  });

  it("resumes after the last event, and refetches presence", async () => {
    controller.seq = 5;
    controller.nodes = [node("a")];
    const { stream, names, live, seqs } = await setUp(controller);
    const first = await stream(0);
    await until(() => expect(names()).toEqual(["a"]));
    first.presence("a", true);
    await until(() => expect(names()).toEqual(["a+"]));
    first.push(nodeCreated(6, "b"));
    await until(() => expect(seqs()).toEqual([6]));
    controller.seq = 7;
    controller.nodes = [node("a"), node("b"), node("c")];
    first.cut();
    await until(() => expect(live.get().link).toBe("lost"));
    const second = await stream(1);
    expect(second.from).toBe(7);
    second.push(nodeCreated(7, "c"));
    // It was online before the interruption, and no later report confirms that.
    await until(() => expect(names()).toEqual(["a", "b", "c"]));
    await until(() => expect(seqs()).toEqual([6, 7]));
  });

  it("refetches failed queries after reconnecting", async () => {
    const { client, stream, live } = await setUp(controller);
    const first = await stream(0);
    await until(() => expect(live.get().link).toBe("live"));
    const reply = async () => ({ seq: 0, items: [], complete: true });
    const read = vi.fn(reply);
    const failing = vi.fn(reply).mockRejectedValueOnce(new Error("503"));
    for (const [queryKey, queryFn] of [[["cvlans", TENANT_ID], failing] as const, [["tenants"], read] as const]) {
      after.push(new QueryObserver(client, { queryKey, queryFn }).subscribe(() => {}));
    }
    await until(() => expect(client.getQueryState(["cvlans", TENANT_ID])?.status).toBe("error"));
    first.cut();
    await stream(1);
    await until(() => expect(client.getQueryState(["cvlans", TENANT_ID])?.status).toBe("success"));
    expect([failing, read].map(({ mock }) => mock.calls.length)).toEqual([2, 1]);
  });

  it("refetches only the routes and gateways of a machine whose presence changed", async () => {
    const { client, stream, live } = await setUp(controller);
    const first = await stream(0);
    await until(() => expect(live.get().link).toBe("live"));
    const read = (items: object[]) => vi.fn(async () => ({ seq: 0, items, complete: true }));
    const reads = [read([{ viaId: "a" }]), read([{ nodeId: "a" }]), read([{ viaId: "b" }])] as const;
    for (const [queryKey, queryFn] of [
      [["routes", TENANT_ID], reads[0]] as const,
      [["gateways", TENANT_ID], reads[1]] as const,
      [["routes", "other"], reads[2]] as const,
    ]) {
      after.push(new QueryObserver<Snapshot<object>>(client, { queryKey, queryFn }).subscribe(() => {}));
    }
    await until(() => expect(client.getQueryData(["routes", "other"])).toBeDefined());
    const before = reads.map(({ mock }) => mock.calls.length);
    first.presence("a", false);
    await until(() => {
      expect(reads.map(({ mock }, at) => mock.calls.length - (before[at] ?? 0))).toEqual([1, 1, 0]);
    });
  });

  it("does not show the devices of a lost gateway as online", async () => {
    controller.seq = 5;
    controller.nodes = [
      { ...node("gw"), tokenId: "", gateway: true },
      { ...node("phone"), tokenId: "", throughGateway: true },
    ];
    const { stream, names } = await setUp(controller);
    const first = await stream(0);
    await until(() => expect(names()).toEqual(["gw", "phone"]));
    first.presence("phone", true);
    await until(() => expect(names()).toEqual(["gw", "phone+"]));
    // The new node shows when the list has been read again.
    controller.nodes = [...controller.nodes, node("late")];
    first.presence("gw", false);
    await until(() => expect(names()).toEqual(["gw", "phone", "late"]));
  });

  it("applies faults from the stream without refetching the list", async () => {
    controller.seq = 5;
    controller.nodes = [node("a"), node("b")];
    const { stream, client, names } = await setUp(controller);
    const first = await stream(0);
    await until(() => expect(names()).toEqual(["a", "b"]));
    const faults = () => client.getQueryData<Snapshot<Node>>(KEY)?.items.map((each) => each.faults?.length);
    first.presence("a", true, [{ code: "tunnel_down" }]);
    await until(() => expect(faults()?.[0]).toBe(1));
    first.presence("a", true);
    first.presence("b", true, [{ code: "tunnel_down" }, { code: "port_taken" }]);
    await until(() => expect(faults()).toEqual([1, 2]));
    first.presence("a", true, []);
    await until(() => expect(faults()).toEqual([0, 2]));
  });

  it("takes node states from the stream without a request, unless the list is newer", async () => {
    controller.seq = 5;
    controller.nodes = ["a", "b"].map((name) => ({ ...node(name), state: "offline" }));
    let release = () => {};
    controller.hold = new Promise((resolve) => {
      release = resolve;
    });
    const { stream, client, seqs } = await setUp(controller);
    const states = () => client.getQueryData<Snapshot<Node>>(KEY)?.items.map(({ state }) => state);
    const first = await stream(0);
    first.state("a", "faulty", 4);
    first.state("b", "online", 6);
    first.state("c", "device", 7);
    first.push(nodeCreated(7, "c"));
    await until(() => expect(seqs()).toEqual([7]));
    release();
    await until(() => expect(states()).toEqual(["offline", "online", "device"]));
    const requests = controller.requests.length;
    first.state("a", "faulty", 4);
    first.state("b", "disabled", 8);
    await until(() => expect(states()).toEqual(["offline", "disabled", "device"]));
    expect(controller.requests.length).toBe(requests);
  });

  it("updates a late response", async () => {
    controller.seq = 5;
    controller.nodes = [node("a")];
    let release = () => {};
    controller.hold = new Promise((resolve) => {
      release = resolve;
    });
    const { stream, names, seqs } = await setUp(controller);
    const first = await stream(0);
    first.push(nodeCreated(6, "b"), nodeDeleted(7, "a"));
    first.presence("b", true);
    await until(() => expect(seqs()).toEqual([6, 7]));
    expect(names()).toBeUndefined();
    release();
    await until(() => expect(names()).toEqual(["b+"]));
  });

  it("resets when the log's epoch changes", async () => {
    controller.seq = 5;
    controller.nodes = [node("a")];
    const { stream, names, seqs } = await setUp(controller);
    (await stream(0)).push(nodeCreated(6, "b"));
    await until(() => expect(names()).toEqual(["a", "b"]));
    controller.epoch = OTHER;
    controller.seq = 3;
    controller.nodes = [node("z")];
    controller.streams[0]?.cut();
    await until(() => expect(names()).toEqual(["z"]));
    await until(() => expect(controller.streams.at(-1)?.from).toBe(1));
    controller.streams.at(-1)?.push(nodeCreated(2, "z"), nodeCreated(4, "y"));
    await until(() => expect(names()).toEqual(["z", "y"]));
    await until(() => expect(seqs()).toEqual([2, 4]));
  });

  it("skips invalid messages", async () => {
    controller.seq = 5;
    const { stream, seqs } = await setUp(controller);
    const first = await stream(0);
    first.push({ toJSON: () => undefined } as never, event(6, {}));
    await until(() => expect(seqs()).toEqual([6]));
  });

  it("falls back to polling if the role cannot view events", async () => {
    controller.forbidden = true;
    const { live } = await setUp(controller);
    await until(() => expect(live.get().link).toBe("denied"));
  });
});

describe("the session", () => {
  it("renews a rejected token once, and retries all waiting requests", async () => {
    const { session } = await setUp(controller);
    controller.valid.clear();
    const responses = await Promise.all([1, 2, 3, 4].map(() => session.requestJson<{ id: string }>("GET", "/me")));
    expect(responses.map(({ body }) => body.id)).toEqual(["u", "u", "u", "u"]);
    expect(controller.refreshes).toBe(1);
    expect(session.session.get().state).toBe("in");
  });

  it("ends if the refresh is rejected", async () => {
    const { session } = await setUp(controller);
    const fetch = controller.fetch;
    vi.stubGlobal("fetch", (url: string, init: RequestInit) =>
      url.endsWith("/auth/refresh")
        ? Promise.resolve(new Response("{}", { status: 401, headers: { "Content-Type": "application/json" } }))
        : fetch(url, init),
    );
    controller.valid.clear();
    await expect(session.request("GET", "/me")).rejects.toMatchObject({ status: 401 });
    expect(session.session.get()).toMatchObject({ state: "out" });
  });

  it("survives a password change, despite requests that are rejected meanwhile", async () => {
    const { session } = await setUp(controller);
    const fetch = controller.fetch;
    let refreshes = 0;
    let others: Promise<unknown> = Promise.resolve();
    vi.stubGlobal("fetch", async (url: string, init: RequestInit) => {
      if (url.endsWith("/auth/refresh")) {
        refreshes += 1;
        return new Response("{}", { status: 401, headers: { "Content-Type": "application/json" } });
      }
      if (!url.endsWith("/me/password")) return fetch(url, init);
      // The old session ends before the response arrives.
      controller.valid.clear();
      others = session.request("GET", "/me");
      await vi.advanceTimersByTimeAsync(20);
      return new Response(null, { status: 204 });
    });
    await session.passwordChange("secret", "another secret");
    await expect(others).resolves.toMatchObject({ status: 200 });
    expect(session.session.get().state).toBe("in");
    expect(refreshes).toBe(0);
  });

  it("ends if the login after a password change gets no response", async () => {
    const { session } = await setUp(controller);
    const fetch = controller.fetch;
    vi.stubGlobal("fetch", (url: string, init: RequestInit) => {
      if (url.endsWith("/auth/login")) return Promise.reject(new TypeError("cut"));
      return url.endsWith("/me/password") ? Promise.resolve(new Response(null, { status: 204 })) : fetch(url, init);
    });
    await session.passwordChange("secret", "another secret");
    expect(session.session.get()).toMatchObject({
      state: "out",
      why: expect.stringContaining("password has been changed"),
    });
  });

  it("is unchanged if the old password is wrong", async () => {
    const { session } = await setUp(controller);
    const fetch = controller.fetch;
    const problem = JSON.stringify({ code: "password_wrong", title: "Forbidden" });
    const headers = { "Content-Type": "application/problem+json" };
    vi.stubGlobal("fetch", (url: string, init: RequestInit) =>
      url.endsWith("/me/password")
        ? Promise.resolve(new Response(problem, { status: 403, headers }))
        : fetch(url, init),
    );
    await expect(session.passwordChange("slip", "another secret")).rejects.toMatchObject({ code: "password_wrong" });
    await expect(session.request("GET", "/me")).resolves.toMatchObject({ status: 200 });
  });

  it("drops its checkpoint and retries if the log was truncated", async () => {
    controller.seq = 41;
    const { session } = await setUp(controller);
    const fetch = controller.fetch;
    const asked: (string | null)[] = [];
    vi.stubGlobal("fetch", (url: string, init: RequestInit) => {
      const seen = new Headers(init.headers).get("Cvlan-Checkpoint");
      asked.push(seen);
      const problem = JSON.stringify({ code: "checkpoint_beyond", title: "Bad request" });
      const headers = { "Content-Type": "application/problem+json" };
      return seen ? Promise.resolve(new Response(problem, { status: 400, headers })) : fetch(url, init);
    });
    controller.seq = 7;
    await expect(session.requestJson("GET", "/me")).resolves.toMatchObject({ seq: 7 });
    expect(asked).toEqual([`${EPOCH}.41`, null]);
  });

  it("sends the checkpoint with reads only", async () => {
    controller.seq = 41;
    const { session } = await setUp(controller);
    controller.seq = 42;
    await session.request("POST", "/tenants", { body: {} });
    await session.request("GET", "/me");
    const last = (method: string) => controller.requests.findLast((request) => request.method === method)?.headers;
    expect(last("GET")?.get("Cvlan-Checkpoint")).toBe(`${EPOCH}.42`);
    expect(last("POST")?.get("Cvlan-Checkpoint")).toBeNull();
  });

  it("reuses the idempotency key for the same input, and omits it if the controller's table is full", async () => {
    const { session } = await setUp(controller);
    const fetch = controller.fetch;
    const sent: (string | null)[] = [];
    let full = false;
    vi.stubGlobal("fetch", (url: string, init: RequestInit) => {
      const key = new Headers(init.headers).get("Idempotency-Key");
      sent.push(key);
      if (!full) return Promise.reject(new TypeError("the response was lost"));
      const problem = JSON.stringify({ code: "idempotency_keys_full", title: "Too many" });
      const headers = { "Content-Type": "application/problem+json" };
      return key ? Promise.resolve(new Response(problem, { status: 429, headers })) : fetch(url, init);
    });
    const keys = session.keysCreate();
    const add = (name: string, by = keys) => session.request("POST", "/cluster/members", { body: { name }, keys: by });
    for (const name of ["m2", "m3", "m2"]) await expect(add(name)).rejects.toMatchObject({ code: "unreachable" });
    await expect(add("m2", session.keysCreate())).rejects.toMatchObject({ code: "unreachable" });
    expect(sent[0]).toMatch(/^[!-~]{20,255}$/);
    expect(sent[2]).toBe(sent[0]);
    expect(new Set(sent).size).toBe(3);
    full = true;
    await expect(add("m2")).resolves.toMatchObject({ status: 200 });
    expect(sent.slice(4)).toEqual([sent[0], null]);
  });
});
