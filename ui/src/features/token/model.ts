/** Registration tokens: how events change the list. */
import type { Refusal, Token } from "../../api/types";
import * as api from "../../gen/api";
import { type Fold, itemAdd, itemChange, itemRemove, stamp } from "../../live/fold";
import { useList } from "../../live/queries";

/** Only the newest tokens are loaded. */
export const TOKENS_MAX = 1_000;

export const useTokens = (tenant: string) =>
  useList(["tokens", tenant], api.tokenList, { tenant, sort: "-created" }, { max: TOKENS_MAX });

/** Keeps the newest refusal per machine, because agents retry. */
export function refusalsOf(all: readonly Refusal[], tokenIds?: readonly string[]): Refusal[] {
  const seen = new Set<string>();
  return all.filter(({ tokenId, source, hostname, code, trust }) => {
    // A refused token exchange is no machine, and anyone can cause one.
    if (trust || (tokenIds && !tokenIds.includes(tokenId))) return false;
    const machine = [source, hostname, code].join(" ");
    return !seen.has(machine) && seen.add(machine);
  });
}

export type TokenState = "active" | "expired" | "used up" | "unusable";

/** A token expires by the clock, without an event. */
export function tokenState(token: Token, now: number): TokenState {
  if (token.expiresAt && Date.parse(token.expiresAt) <= now) return "expired";
  if (token.uses >= token.maxUses) return "used up";
  return token.status === "cvlan_deleted" ? "unusable" : "active";
}

/** The token's options and the node that it admitted, such as "ephemeral · admitted web". Empty if it has neither. */
export function tokenDetails(
  { ephemeral, address, node, nodeId, replacesId }: Token,
  nameOf: (id: string) => string,
): string {
  const isReplacement = replacesId !== undefined;
  const pending = node && `${isReplacement ? "replaces" : "named"} ${node}`;
  const admitted = nodeId && `${nodeId === replacesId ? "replaced" : "admitted"} ${nameOf(nodeId)}`;
  return [ephemeral && "ephemeral", address, admitted || pending].filter(Boolean).join(" · ");
}

/** Scope: [tenant id]. Each node that joins with a token counts as a use, and a restored node does not. */
export const tokenFold: Fold<Token> = (items, event, { args: [tenantId] }) => {
  if (event.tenantId !== tenantId) return items;
  const { created, deleted } = event.token ?? {};
  // Only the controller knows the status of tokens that name a node or an address.
  if (created?.lifecycle || event.node?.replaced || (event.node?.created?.app ?? event.node?.loggedIn)?.tokenId)
    return undefined;
  if (created) {
    const { tokenId: id, cvlanId, maxUses = 1, expiresAt, tags = [], note = "" } = created;
    return itemAdd(items, {
      ...api.TOKEN,
      ...{ id, tenantId, cvlanId, maxUses, expiresAt, tags, note, createdAt: event.time },
      revision: stamp(event).revision,
    });
  }
  if (deleted) return itemRemove(items, deleted.tokenId);
  const cvlanId = event.cvlan?.deleted?.cvlanId;
  if (cvlanId) return items.map((item) => (item.cvlanId === cvlanId ? { ...item, status: "cvlan_deleted" } : item));
  // The tokens of a restored network work again.
  if (items.some((item) => item.cvlanId === event.cvlan?.created?.cvlanId)) return undefined;
  const node = event.node?.created;
  const tokenId = node?.restored ? undefined : node?.enrolment?.tokenId;
  if (!tokenId) return items;
  return itemChange(items, tokenId, (item) => ({
    ...item,
    uses: item.uses + 1,
    ...(item.maxUses === 1 && { nodeId: node?.nodeId }),
  }));
};
