/** The free-text fields of a node. The lists, the details, both dialogs, the search and the fold use this table. */
import type { Node, NodeCreated, NodeCreateRequest, NodeUpdated, NodeUpdateRequest } from "../../api/types";

interface TextField {
  /** The field's name in every message about nodes. */
  key: keyof Node & keyof NodeCreated & keyof NodeCreateRequest & keyof NodeUpdated & keyof NodeUpdateRequest;
  label: string;
  placeholder: string;
  maxLength: number;
}

export const NODE_TEXTS = [
  { key: "description", label: "Description", placeholder: "Builds the mobile apps", maxLength: 1024 },
] as const satisfies readonly TextField[];

export type NodeTexts = Record<(typeof NODE_TEXTS)[number]["key"], string>;

/** Absent fields become empty strings. */
export const nodeTexts = (source: Partial<NodeTexts>): NodeTexts =>
  Object.fromEntries(NODE_TEXTS.map(({ key }) => [key, source[key] ?? ""])) as NodeTexts;

/** Returns only the fields that are present. */
export const nodeTextsGiven = (source: Partial<NodeTexts>): Partial<NodeTexts> =>
  Object.fromEntries(NODE_TEXTS.flatMap(({ key }) => (source[key] === undefined ? [] : [[key, source[key]]])));

/** Joins the fields into one line. It allocates no arrays, because long lists call it often. */
export function nodeTextsLine(node: NodeTexts): string {
  let line = "";
  for (const { key } of NODE_TEXTS) if (node[key]) line += line ? ` · ${node[key]}` : node[key];
  return line;
}
