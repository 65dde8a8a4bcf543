/** The node form and its update request. Pure. */
import type { Node, NodeUpdateRequest } from "../../api/types";
import { draftChanges } from "../../kit/draft";
import { words } from "../../lib/format";
import { NODE_TEXTS, type NodeTexts, nodeTexts } from "./fields";

/** `tags` and `endpoints` are space-separated lists. */
export type NodeDraft = NodeTexts & Record<"name" | "address" | "tags" | "endpoints", string>;

export const NODE_LABELS: Readonly<Record<keyof NodeDraft, string>> = {
  name: "Name",
  address: "Address",
  tags: "Tags",
  endpoints: "Endpoints",
  ...(Object.fromEntries(NODE_TEXTS.map(({ key, label }) => [key, label])) as Record<keyof NodeTexts, string>),
};

export const nodeDraft = (node: Node): NodeDraft => ({
  ...nodeTexts(node),
  name: node.name,
  address: node.ipv4,
  tags: node.tags.join(" "),
  endpoints: node.endpoints.join(" "),
});

/** Sorts and deduplicates the tags, as the controller does. */
export function nodeTidy(typed: NodeDraft): NodeDraft {
  const texts = Object.fromEntries(Object.entries(typed).map(([key, text]) => [key, text.trim()])) as NodeDraft;
  const tags = [...new Set(words(typed.tags))].sort().join(" ");
  return { ...texts, tags, endpoints: words(typed.endpoints).join(" ") };
}

/** Only what differs from the node; undefined if nothing does. An empty address keeps the current one. */
export function nodeUpdateOf(node: Node, draft: NodeDraft): NodeUpdateRequest | undefined {
  const changed = draftChanges(nodeDraft(node), { ...draft, address: draft.address || node.ipv4 });
  if (changed.length === 0) return undefined;
  const values = { ...draft, tags: words(draft.tags), endpoints: words(draft.endpoints) };
  return Object.fromEntries(changed.map((key) => [key, values[key]]));
}
