import { keepPreviousData, useQuery } from "@tanstack/react-query";
import type { Cvlan, Node } from "../../api/types";
import type { Chain } from "../../gen/cvlan/v1/policy";
import type { Pickable } from "../../kit/picker";
import { segment } from "../../live/list";
import { type Question, readSnapshot } from "../access/api";
import { nodeRead, nodesFind } from "../node/api";

/** Presence and paths have no events, so the check is polled. */
const CHAIN_MS = 5_000;
/** Maximum number of suggested machines. */
const FOUND_MAX = 50;

const CHAIN: Chain = { asked: "", passes: false, summary: "", links: [] };

export function chainRead(tenantId: string, { from, to, port }: Question, signal: AbortSignal) {
  const query = new URLSearchParams({ from, to, ...(port && { port }) });
  return readSnapshot(`/tenants/${segment(tenantId)}/chain?${query}`, CHAIN, signal);
}

export const useChain = (tenantId: string, question: Question) =>
  useQuery({
    queryKey: ["policy-evaluations", tenantId, "chain", question.from, question.to, question.port],
    queryFn: ({ signal }) => chainRead(tenantId, question, signal),
    enabled: question.from !== "" && question.to !== "",
    placeholderData: keepPreviousData,
    refetchInterval: CHAIN_MS,
  });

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
    ? await nodeRead(node.tenantId, text, signal).then(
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
