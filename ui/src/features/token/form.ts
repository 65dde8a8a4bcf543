/** The token forms and their requests. Pure. */
import type { Node, TokenCreateRequest } from "../../api/types";
import { words } from "../../lib/format";

export const LIFETIMES = [
  ["3600", "1 hour"],
  ["86400", "1 day"],
  ["604800", "1 week"],
  ["2592000", "30 days"],
] as const;

export type Lifetime = (typeof LIFETIMES)[number][0];

export interface TokenDraft {
  cvlan: string;
  maxUses: number;
  lifetime: Lifetime;
  /** Separated by spaces. */
  tags: string;
  note: string;
  ephemeral: boolean;
  address: string;
}

/** Omits unused options, which a controller of an earlier version would refuse. */
export function tokenRequest({ lifetime, tags, ephemeral, address, ...rest }: TokenDraft): TokenCreateRequest {
  const chosen = address.trim();
  return {
    ...rest,
    expiresInSeconds: lifetime,
    tags: words(tags),
    ...(ephemeral && { ephemeral }),
    ...(chosen && { address: chosen }),
  };
}

/** An ephemeral node stays ephemeral. */
export function replacementRequest({ cvlanId, name, ephemeral = false }: Node, lifetime: Lifetime): TokenCreateRequest {
  const draft = { cvlan: cvlanId, maxUses: 1, lifetime, tags: "", note: "", ephemeral, address: "" };
  return { ...tokenRequest(draft), node: name };
}
