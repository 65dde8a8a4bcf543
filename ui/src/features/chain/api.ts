import { keepPreviousData } from "@tanstack/react-query";
import { call } from "../../api/call";
import type { Cvlan, Node } from "../../api/types";
import * as api from "../../gen/api";
import type { Pickable } from "../../kit/picker";
import { useItem } from "../../live/queries";
import type { Question } from "../access/api";
import { nodesFind } from "../node/api";

/** Presence and paths have no events, so the check is polled. */
const CHAIN_MS = 5_000;
/** Maximum number of suggested machines. */
const FOUND_MAX = 50;

export function useChain(tenant: string, { from, to, port }: Question) {
  const options = { enabled: from !== "" && to !== "", placeholderData: keepPreviousData, refetchInterval: CHAIN_MS };
  return useItem(
    ["policy-evaluations", tenant, "chain", from, to, port],
    api.chainGet,
    { tenant, from, to, port },
    options,
  );
}

/** The selectors in `known` that contain `text`. With `offersTyped` also the text itself, if it looks like an address. */
export function externalFind(known: readonly string[], text: string, offersTyped: boolean) {
  const found = known.filter((selector) => selector.includes(text)).slice(0, FOUND_MAX);
  const isAddress = /^(subnet:)?(\d+(\.\d+){3}|[\da-f]*:[\da-f]*:[\da-f:.]*)(\/\d+)?$/.test(text);
  const typed = offersTyped && isAddress && !found.includes(text) ? [text] : [];
  return [...typed, ...found].map((name) => ({ id: name, name, cvlan: "", more: "" }));
}

/** Suggests peers for a connectivity check of `node`. Exact name matches come first. */
export async function othersFind(
  node: Node,
  cvlans: readonly Cvlan[],
  text: string,
  signal: AbortSignal,
): Promise<(Pickable & { cvlan: string })[]> {
  const found = await nodesFind(node.tenantId, text, FOUND_MAX, signal);
  // The exact match may be beyond the first page of substring matches.
  const isCut = found.length >= FOUND_MAX && text !== "" && !found.some(({ name }) => name === text);
  const exact = isCut
    ? await call(api.nodeGet, { tenant: node.tenantId, node: text }, { signal }).then(
        (one) => [one],
        () => [],
      )
    : [];
  const rank = ({ name, cvlanId }: Node) => (name === text ? 0 : 2) + (cvlanId === node.cvlanId ? 0 : 1);
  return [...exact, ...found]
    .filter(({ id }) => id !== node.id)
    .sort((a, b) => rank(a) - rank(b))
    .map(({ id, name, ipv4, ipv6, cvlanId }) => {
      const cvlan = cvlans.find((each) => each.id === cvlanId)?.name ?? "";
      return { id, name, cvlan, more: `${cvlan} · ${ipv4 || ipv6}` };
    });
}
