/** Looks up the generated table of kinds. Settings and a newer controller have further kinds. */
import { type KeyKind, KINDS } from "../gen/kinds";

export const isKeyKind = (kind: string): kind is KeyKind => Object.hasOwn(KINDS, kind);

export const kindOf = (kind: string) => (isKeyKind(kind) ? KINDS[kind] : undefined);
