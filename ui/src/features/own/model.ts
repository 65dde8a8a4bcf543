/** A user's own machines and phones. */
import type { User } from "../../api/types";
import * as api from "../../gen/api";
import type { OwnCvlanList, OwnNode } from "../../gen/cvlan/v1/own_node";
import type { Tone } from "../../kit/state";
import { moment, shellWord } from "../../lib/format";
import { ROUTE_OWN, type Route, taskOf } from "../../lib/route";
import { useCall, useRefresh } from "../../live/queries";
import { lastLoginTenant } from "../user/account";
import { isPhoneSystem, type System } from "./system";

export const OWN_HREF = `#/${ROUTE_OWN}`;
/** `cvlancli status` warns equally early. */
const EXPIRY_WARNING_MS = 3 * 86_400_000;
/** The role `basic` has no event stream. */
const POLL_MS = 5_000;

export const useOwnNodes = () =>
  useCall(["own-nodes"], api.ownNodeList, {}, { select: ({ items }) => items, refetchInterval: POLL_MS });

export const useOwnNodesRefresh = () => useRefresh(["own-nodes"]);

export const useOwnCvlans = () => useCall(["own-cvlans"], api.ownCvlanList, {}, { refetchInterval: POLL_MS });

/** It is read once, because the ticket expires while the page shows the result. */
export const useAppLogin = (ticket: string) =>
  useCall(["app-login", ticket], api.ownAppLoginGet, { ticket }, { staleTime: Infinity, gcTime: 0, retry: false });

export const mayOwnNodes = (user: User) => user.tenantId !== "";

/** The role `basic` has no other pages. */
export const isOwnPage = (user: User, route: Route) =>
  user.role === "basic" || route.tenant === ROUTE_OWN || taskOf(route) !== undefined;

/** The role `basic` cannot read its tenant, so the slug comes from the login. Logins also accept the id. */
export const tenantOf = (user: User) => lastLoginTenant() || user.tenantId;

export const renewHref = (node: OwnNode, tenant: string) => `#/renew?${new URLSearchParams({ node: node.id, tenant })}`;

export const joinCommand = (url: string, tenant: string) =>
  `sudo cvlancli join ${shellWord(url.replace(/\/$/, ""))} --tenant ${shellWord(tenant)} --forward-trusted-only`;

export const forApps = (options: OwnCvlanList) => ({
  ...options,
  items: options.items.filter(({ acceptsApps }) => acceptsApps),
});

export interface OwnCondition {
  tone: Tone;
  text: string;
  remedy?: string;
}

export function ownCondition(node: OwnNode, now: number): OwnCondition {
  const { state, lastSeenAt, loggedOut } = node;
  if (node.configOutdated && node.status === "active") {
    const step = node.configReplaceable ? "Choose “New key”" : "Ask an administrator";
    return {
      tone: "warn",
      text: "Configuration outdated",
      remedy: `The network has changed, so some connections may fail. ${step} for a current configuration.`,
    };
  }

  switch (state) {
    case "online":
      return { tone: "ok", text: "Online" };
    case "offline":
      return { tone: "off", text: lastSeenAt ? `Offline since ${moment(lastSeenAt, now)}` : "Never connected" };
    case "faulty":
      return {
        tone: "bad",
        text: "Online, but no packets pass",
        remedy: "Run cvlancli status on the machine to see why.",
      };
    case "apps_off":
      return { tone: "off", text: "Apps are off", remedy: "The network does not accept Tailscale apps." };
    case "expired":
      if (loggedOut) return { tone: "off", text: "Logged out", remedy: "Log in again in the Tailscale app." };

      return { tone: "bad", text: "Key expired", remedy: "Renew the key to reconnect." };
    case "pending_approval":
      return { tone: "wait", text: "Awaiting approval", remedy: "An administrator has to approve the machine." };
    case "disabled":
      return { tone: "off", text: "Disabled", remedy: "Only an administrator can enable the machine." };
    case "device":
      return { tone: "none", text: "Connection unknown" };
    default:
      return { tone: "none", text: state.replaceAll("_", " ") };
  }
}

export const expiresSoon = ({ keyExpiresAt }: OwnNode, now: number) =>
  keyExpiresAt !== undefined && Date.parse(keyExpiresAt) - now < EXPIRY_WARNING_MS;

/** Names the working machines whose key is about to expire. Empty if there are none. */
export function expiryWarning(nodes: readonly OwnNode[], now: number): string {
  const names = nodes.filter((node) => node.status === "active" && expiresSoon(node, now)).map(({ name }) => name);
  if (names.length === 0) return "";

  const subject =
    names.length === 1
      ? `The key of ${names[0]} expires`
      : `The keys of ${new Intl.ListFormat("en-GB").format(names)} expire`;
  return `${subject} within 3 days. Choose “Renew” to stay connected.`;
}

const EXPIRY = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });

export function expiryText({ keyExpiresAt, state, loggedOut }: OwnNode): string {
  if (loggedOut) return "Its key was discarded";

  if (!keyExpiresAt) return "Key does not expire";
  return `${state === "expired" ? "Expired" : "Key expires"} on ${EXPIRY.format(Date.parse(keyExpiresAt))}`;
}

/** Converts a text to a machine's name, which is a DNS label: Ann's iPhone becomes anns-iphone. */
export const nameOfText = (text: string) =>
  text
    .normalize("NFKD")
    .toLowerCase()
    .replace(/['’\p{M}]/gu, "")
    .replace(/[^a-z0-9]+/g, "-")
    .replace(/^-/, "")
    .slice(0, 63)
    .replace(/-$/, "");

export const nameOfHost = (host: string) => nameOfText(host.split(".")[0] ?? "");

/** How a machine joins: with the agent, the Tailscale app, or the WireGuard app on a phone or computer. */
export type JoinMethod = "agent" | "app" | "phone" | "computer";

/** The methods that the user's networks accept, and the best one for the system, if any suits it. */
export function joinMethods({ items }: OwnCvlanList, system: System): { best?: JoinMethod; others: JoinMethod[] } {
  const all: JoinMethod[] = [
    ...(items.some(({ acceptsApps }) => acceptsApps) ? (["app"] as const) : []),
    ...(items.some(({ acceptsDevices }) => acceptsDevices) ? (["phone", "computer"] as const) : []),
    "agent",
  ];
  const suited = system === "Linux" ? ["agent"] : ["app", isPhoneSystem(system) ? "phone" : "computer"];
  const best = all.find((method) => suited.includes(method));
  return { ...(best && { best }), others: all.filter((method) => method !== best) };
}

export function recordingText(flowLogs: string): string {
  const internet = flowLogs === "internet" ? ", including internet addresses reached through an exit node" : "";
  return `Its connections in this network are recorded${internet}. Administrators and auditors see destinations, times and volumes, but no content.`;
}
