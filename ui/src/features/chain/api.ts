import { keepPreviousData, useQuery } from "@tanstack/react-query";
import type { Cvlan, Node } from "../../api/types";
import type { Chain } from "../../gen/cvlan/v1/policy";
import type { Pickable } from "../../kit/picker";
import { segment } from "../../live/list";
import { answerRead, type Question } from "../access/api";
import { nodeRead, nodesFind } from "../node/api";

/** The log does not tell whether machines are connected and reach each other, so the chain is read again. */
const CHAIN_MS = 5_000;
/** Machines that the field shows for a text. */
const FOUND_MAX = 50;

const CHAIN: Chain = { asked: "", passes: false, summary: "", links: [] };

export function chainRead(tenantId: string, { from, to, port }: Question, signal: AbortSignal) {
  const query = new URLSearchParams({ from, to, ...(port && { port }) });
  return answerRead(`/tenants/${segment(tenantId)}/chain?${query}`, CHAIN, signal);
}

/** All that a connection goes through; without both machines it asks for nothing. */
export const useChain = (tenantId: string, question: Question) =>
  useQuery({
    queryKey: ["policy-answers", tenantId, "chain", question.from, question.to, question.port],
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

/** The machines that may be at the other end of a chain from or to `node`: those with just this name first. */
export async function othersFind(
  node: Node,
  cvlans: readonly Cvlan[],
  text: string,
  signal: AbortSignal,
): Promise<(Pickable & { cvlan: string })[]> {
  const found = await nodesFind(node.tenantId, text, FOUND_MAX, signal);
  // The one with just this name may be behind many others that contain it.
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
