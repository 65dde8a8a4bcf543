import { useQuery, useQueryClient } from "@tanstack/react-query";
import { Problem } from "../../api/problem";
import { type Keys, request, requestJson } from "../../api/session";
import { filled, type User } from "../../api/types";
import type {
  OwnAppLogin,
  OwnAppLoginRequest,
  OwnCvlanList,
  OwnDeviceRequest,
  OwnDeviceResponse,
  OwnJoinRequest,
  OwnJoinResponse,
  OwnNode,
  OwnNodeList,
} from "../../gen/cvlan/v1/own_node";
import { segment } from "../../live/list";
import { loginIsRecent, providersRead, ssoStart, utcOffset } from "../login/sso";
import { tenantOf } from "./model";

/** The role `basic` has no event stream. */
const POLL_MS = 5_000;

export const OWN_NODE: OwnNode = {
  ...{ id: "", name: "", cvlan: "", wgPublicKey: "", ipv4: "", ipv6: "", tags: [], description: "" },
  ...{ device: false, hostname: "", os: "", status: "", state: "" },
};

export const useOwnNodes = () =>
  useQuery({
    queryKey: ["own-nodes"],
    queryFn: async ({ signal }) => {
      const { items = [] } = (await requestJson<OwnNodeList>("GET", "/me/nodes", { signal })).body;
      return items.map((item) => filled(OWN_NODE, item));
    },
    refetchInterval: POLL_MS,
  });

export function useOwnNodesRefresh(): () => Promise<void> {
  const client = useQueryClient();
  return () => client.invalidateQueries({ queryKey: ["own-nodes"] });
}

export const useOwnCvlans = () =>
  useQuery({
    queryKey: ["own-cvlans"],
    queryFn: async ({ signal }) =>
      filled<OwnCvlanList>(
        { items: [], tags: [], anyTag: false },
        (await requestJson<OwnCvlanList>("GET", "/me/cvlans", { signal })).body,
      ),
    refetchInterval: POLL_MS,
  });

const nodePath = ({ id }: OwnNode) => `/me/nodes/${segment(id)}`;

export async function ownNodeDelete(node: OwnNode, isLost: boolean): Promise<void> {
  await request("DELETE", isLost ? `${nodePath(node)}?lost=true` : nodePath(node));
}

export async function ownNodeRenew(node: OwnNode): Promise<void> {
  await request("POST", `${nodePath(node)}/renew`, { body: { utcOffset: utcOffset() } });
}

export async function ownDeviceAdd(device: Omit<OwnDeviceRequest, "utcOffset">, omitsDns: boolean, keys: Keys) {
  const body = { ...device, utcOffset: utcOffset() };
  // Earlier controllers reject the parameter.
  const path = omitsDns ? "/me/nodes?noDns=true" : "/me/nodes";
  return (await requestJson<OwnDeviceResponse>("POST", path, { body, keys })).body;
}

export const ownConfigReplace = async (node: OwnNode, wgPublicKey: string) =>
  (await requestJson<OwnDeviceResponse>("PUT", `${nodePath(node)}/config`, { body: { wgPublicKey } })).body;

export const ownJoin = async (machine: Omit<OwnJoinRequest, "utcOffset">) =>
  (await requestJson<OwnJoinResponse>("POST", "/me/join", { body: { ...machine, utcOffset: utcOffset() } })).body;

const appLoginPath = (ticket: string) => `/me/app-logins/${segment(ticket)}`;

/** It is read once, because the ticket expires while the page shows the result. */
export const useAppLogin = (ticket: string) =>
  useQuery({
    queryKey: ["app-login", ticket],
    queryFn: async ({ signal }) => (await requestJson<OwnAppLogin>("GET", appLoginPath(ticket), { signal })).body,
    staleTime: Number.POSITIVE_INFINITY,
    gcTime: 0,
    retry: false,
  });

export async function appLoginConfirm(ticket: string, node: Omit<OwnAppLoginRequest, "utcOffset">): Promise<OwnNode> {
  const body = { ...node, utcOffset: utcOffset() };
  return filled(OWN_NODE, (await requestJson<OwnNode>("POST", appLoginPath(ticket), { body })).body);
}

/** A key expires with the provider's session that renewed it, so only a new session extends it. */
export const renewalNeedsLogin = (user: User) => Boolean(user.provider) && !loginIsRecent();

/** Leaves for the user's provider, and returns to the fragment `returnTo`. */
export async function loginAgain(user: User, returnTo: string): Promise<void> {
  const provider = (await providersRead(user.tenantId)).items.find(({ name }) => name === user.provider);
  if (!provider)
    throw new Problem(0, "page_failed", "Your identity provider is missing", "Log out, then log in again.");
  await ssoStart(provider, { tenant: tenantOf(user), returnTo });
}
