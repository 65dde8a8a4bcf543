/**
 * The tabs of one browser share a session. The refresh token passes from tab to tab over a BroadcastChannel, which only
 * this origin can open. It is never in the local storage or in a cookie, so the session ends with the last tab.
 */

const CHANNEL = "cvlan.session";
const REFRESH_KEY = "cvlan.refresh";
/** Identifies the last logout in this browser. It is no secret. */
const LOGOUT_KEY = "cvlan.logout";

export type TabMessage =
  /** A new tab has no session. */
  | { kind: "request" }
  /** The response to `request`. A tab that has a session ignores it. */
  | { kind: "offer"; refreshToken: string }
  /** A new session, which replaces that of every tab. */
  | { kind: "login"; refreshToken: string }
  | { kind: "logout" };

let channel: BroadcastChannel | undefined;

export function tabsListen(receive: (message: TabMessage) => void): void {
  channel = new BroadcastChannel(CHANNEL);
  channel.onmessage = ({ data }) => receive(data as TabMessage);
}

export const tabsSend = (message: TabMessage) => channel?.postMessage(message);

function lastLogout(): string {
  try {
    return localStorage.getItem(LOGOUT_KEY) ?? "";
  } catch {
    return "";
  }
}

/** A tab that was unloaded during a logout has missed the message. Its token is void, even if the controller missed it too. */
export function refreshTokenRead(): string | undefined {
  if ((sessionStorage.getItem(LOGOUT_KEY) ?? "") !== lastLogout()) refreshTokenDrop();
  return sessionStorage.getItem(REFRESH_KEY) ?? undefined;
}

export function refreshTokenStore(token: string): void {
  sessionStorage.setItem(REFRESH_KEY, token);
  sessionStorage.setItem(LOGOUT_KEY, lastLogout());
}

export function refreshTokenDrop(): void {
  sessionStorage.removeItem(REFRESH_KEY);
  sessionStorage.removeItem(LOGOUT_KEY);
}

export function tabsLogOut(): void {
  try {
    localStorage.setItem(LOGOUT_KEY, crypto.getRandomValues(new BigUint64Array(1)).join(""));
  } catch {
    // The browser refuses to store it. Tabs that are loaded still get the message.
  }
  tabsSend({ kind: "logout" });
}
