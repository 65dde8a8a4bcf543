/**
 * The session of the user, and the request that all others are made with.
 *
 * The access token is in memory alone. The refresh token is in the session storage: a reload of the tab keeps the
 * session, and other tabs get a copy (tabs.ts). A refused access token is renewed by a single request, for which others wait.
 */
import { storeCreate, useStore } from "../lib/store";
import { checkpointForget, checkpointNewest, checkpointParse, checkpointSeen } from "./checkpoint";
import { Problem, problemOf, problemRead } from "./problem";
import {
  refreshTokenDrop,
  refreshTokenRead,
  refreshTokenStore,
  type TabMessage,
  tabsListen,
  tabsLogOut,
  tabsSend,
} from "./tabs";
import {
  filled,
  type LoginRequest,
  type LoginResponse,
  type PasswordChangeRequest,
  type RefreshRequest,
  USER,
  type User,
  type Wire,
} from "./types";

/** `asking`: a new tab waits for the token of another one. `restoring`: the tab tries the refresh token that it has. */
export type Session =
  | { state: "out"; why?: string }
  | { state: "asking" }
  | { state: "restoring" }
  | { state: "in"; user: User };

const BASE = "/api/v1";
/** A new tab shows the login form after this time. It still accepts a later offer. */
const OFFER_TIMEOUT_MS = 200;
/** The access token is renewed so long before it expires. */
const RENEW_BEFORE_S = 30;
/** Codes of the refusal of a checkpoint that belongs to another log. */
const OTHER_LOG = new Set(["epoch_other", "checkpoint_beyond"]);

export const session = storeCreate<Session>(refreshTokenRead() ? { state: "restoring" } : { state: "out" });
/** The version of the controller that answered last. */
export const controllerVersion = storeCreate("");
export const useSession = () => useStore(session, (value) => value);

let access: { token: string; renewAt: number } | undefined;
let renewing: Promise<void> | undefined;
/** Counts logouts. A token that was requested before a logout is discarded. */
let logouts = 0;

/** An `Idempotency-Key` for a body. */
export type Keys = (body: unknown) => string;

/**
 * The keys of a dialog that creates something. The same input has the same key: a user who sends it again after a lost
 * answer gets that answer, and no second thing.
 */
export function keysCreate(): Keys {
  const keys = new Map<string, string>();
  return (body) => {
    const text = JSON.stringify(body);
    // Not randomUUID(): a page that came over plain HTTP has none.
    const key = keys.get(text) ?? crypto.getRandomValues(new BigUint64Array(2)).join("-");
    keys.set(text, key);
    return key;
  };
}

export interface RequestOptions {
  body?: unknown;
  keys?: Keys | undefined;
  /** Why, for the log. */
  reason?: string;
  /** The revision that the caller saw. The controller refuses the write (412) if there is a newer one. */
  ifMatch?: string;
  accept?: string;
  signal?: AbortSignal;
}

type Method = "GET" | "POST" | "PUT" | "PATCH" | "DELETE";

const aborted = (error: unknown) => error instanceof DOMException && error.name === "AbortError";

/** Sends a request as it is, and returns the answer of any status. */
async function send(method: Method, path: string, options: RequestOptions): Promise<Response> {
  const headers = new Headers({ Accept: options.accept ?? "application/json" });
  if (access) headers.set("Authorization", `Bearer ${access.token}`);
  if (options.body !== undefined) headers.set("Content-Type", "application/json");
  if (options.keys) headers.set("Idempotency-Key", options.keys(options.body));
  if (options.ifMatch) headers.set("If-Match", `"${options.ifMatch}"`);
  if (options.reason) headers.set("Cvlan-Reason", encodeURIComponent(options.reason));
  const seen = checkpointNewest();
  if (seen && method === "GET") headers.set("Cvlan-Checkpoint", `${seen.epoch}.${seen.seq}`);
  const init: RequestInit = { method, headers, cache: "no-store", credentials: "omit" };
  if (options.body !== undefined) init.body = JSON.stringify(options.body);
  if (options.signal) init.signal = options.signal;
  const response = await fetch(BASE + path, init).catch((error) =>
    Promise.reject(aborted(error) ? error : problemOf(error)),
  );
  checkpointSeen(checkpointParse(response.headers.get("Cvlan-Checkpoint")));
  controllerVersion.set(response.headers.get("Cvlan-Version") ?? controllerVersion.get());
  return response;
}

/** Sends a request as the user who is logged in. Throws a Problem unless the answer is a success. */
export async function request(method: Method, path: string, options: RequestOptions = {}): Promise<Response> {
  if (access && Date.now() >= access.renewAt) await renew().catch(() => undefined);
  let response = await send(method, path, options);
  if (response.status === 401 && session.get().state === "in") {
    await renew();
    response = await send(method, path, options);
  }
  if (response.ok) return response;
  const problem = await problemRead(response);
  // The controller did nothing, because it remembers no more keys. Without a key it carries the request out.
  if (options.keys && problem.code === "idempotency_keys_full") {
    return request(method, path, { ...options, keys: undefined });
  }
  if (method !== "GET" || !OTHER_LOG.has(problem.code) || !checkpointNewest()) throw problem;
  checkpointForget();
  return request(method, path, options);
}

/** The JSON of an answer, the seq of the state that it was read from, and how many things a list has on all its pages. */
export async function requestJson<T>(
  method: Method,
  path: string,
  options: RequestOptions = {},
): Promise<{ body: Wire<T>; seq: number; total: number }> {
  const response = await request(method, path, options);
  const seq = checkpointParse(response.headers.get("Cvlan-Checkpoint"))?.seq ?? 0;
  const total = Number(response.headers.get("X-Total-Count") ?? 0);
  const text = await response.text();
  return { body: text ? (JSON.parse(text) as Wire<T>) : {}, seq, total };
}

function enter(answer: Wire<LoginResponse>): void {
  if (!answer.accessToken) throw new Problem(0, "page_failed", "The login response has no access token", "");
  const seconds = Number(answer.expiresInSeconds ?? "0");
  const renewAt = seconds > 0 ? Date.now() + Math.max(seconds - RENEW_BEFORE_S, seconds / 2) * 1000 : Infinity;
  access = { token: answer.accessToken, renewAt };
  if (answer.refreshToken) refreshTokenStore(answer.refreshToken);
  const before = session.get();
  if (before.state !== "in" || answer.user?.id !== before.user.id) {
    session.set({ state: "in", user: filled(USER, answer.user ?? {}) });
  }
}

function leave(why?: string): void {
  access = undefined;
  refreshTokenDrop();
  checkpointForget();
  session.set(why ? { state: "out", why } : { state: "out" });
}

async function authPost(path: string, body: LoginRequest | RefreshRequest): Promise<void> {
  const before = logouts;
  const response = await send("POST", path, { body });
  if (!response.ok) throw await problemRead(response);
  const answer = (await response.json()) as Wire<LoginResponse>;
  if (before === logouts) enter(answer);
}

export async function login(name: string, password: string, tenant: string): Promise<void> {
  access = undefined;
  await authPost("/auth/login", { name, password, tenant });
  const refreshToken = refreshTokenRead();
  if (refreshToken) tabsSend({ kind: "login", refreshToken });
}

/** Gets a new access token. A refusal ends the session; without an answer the session goes on, and the next call tries again. */
export function renew(): Promise<void> {
  renewing ??= (async () => {
    const refreshToken = refreshTokenRead();
    try {
      // Both branches await: `renewing` has to be assigned before the `finally` below resets it.
      await (refreshToken
        ? authPost("/auth/refresh", { refreshToken })
        : Promise.reject(new Problem(401, "session_expired", "Logged out", "")));
    } catch (error) {
      const problem = problemOf(error);
      if ([400, 401, 403].includes(problem.status) && session.get().state !== "out") {
        leave("Your session has ended. Log in again.");
      }
      throw problem;
    } finally {
      renewing = undefined;
    }
  })();
  return renewing;
}

/**
 * Changes the user's own password. That ends all their sessions, this one too, so the page logs in anew. Requests that
 * are refused meanwhile wait for the new session.
 */
export async function passwordChange(oldPassword: string, newPassword: string): Promise<void> {
  // If the session is over already, this request finds out before the password changes.
  const me = filled(USER, (await requestJson<User>("GET", "/me")).body);
  const change = async () => {
    const body: PasswordChangeRequest = { oldPassword, newPassword };
    const failed = await send("POST", "/me/password", { body }).then(
      (response) => (response.ok ? undefined : problemRead(response)),
      problemOf,
    );
    if (failed && failed.status > 0 && failed.status < 500) throw failed;
    const before = access;
    // Without a clear answer, the login shows whether the new password was set.
    await login(me.name, newPassword, me.tenantId).catch(() => {
      if (!failed) return leave("Your password has been changed. Log in with the new one.");
      access = before;
      throw failed;
    });
  };
  await renewing?.catch(() => undefined);
  const changed = change();
  renewing = changed
    .catch(() => undefined)
    .finally(() => {
      renewing = undefined;
    });
  await changed;
}

export async function logout(): Promise<void> {
  const refreshToken = refreshTokenRead() ?? "";
  // The session ends here even if the controller does not answer.
  const told = send("POST", "/auth/logout", { body: { refreshToken } }).catch(() => undefined);
  logouts += 1;
  leave();
  tabsLogOut();
  await told;
}

/** Continues with the session of another tab. */
async function adopt({ kind, refreshToken }: Extract<TabMessage, { refreshToken: string }>): Promise<void> {
  const before = logouts;
  // The refusal of an earlier token must not end this session.
  await renewing?.catch(() => undefined);
  if (before !== logouts || (kind === "offer" && refreshTokenRead())) return;
  refreshTokenStore(refreshToken);
  if (session.get().state !== "in") session.set({ state: "restoring" });
  await renew().catch(() => undefined);
}

function receive(message: TabMessage): void {
  if (message.kind === "request") {
    const refreshToken = refreshTokenRead();
    if (refreshToken) tabsSend({ kind: "offer", refreshToken });
  } else if (message.kind === "logout") {
    logouts += 1;
    leave("You have logged out in another tab.");
  } else {
    void adopt(message);
  }
}

/** Shares the session with the other tabs of this browser. Call it once, before the first render. */
export function sessionShare(): void {
  tabsListen(receive);
  if (session.get().state !== "out") return;
  session.set({ state: "asking" });
  tabsSend({ kind: "request" });
  setTimeout(() => session.get().state === "asking" && session.set({ state: "out" }), OFFER_TIMEOUT_MS);
}
