/** Trusts, with which CI jobs exchange their OIDC tokens for credentials. */
import { Problem } from "../../api/problem";
import * as api from "../../gen/api";
import type { Trust } from "../../gen/cvlan/v1/trust";
import { lines } from "../../lib/format";
import type { Fold } from "../../live/fold";
import { useList } from "../../live/queries";

export const useTrusts = (tenant: string) => useList(["trusts", tenant], api.trustList, { tenant });

/** Scope: [tenant id]. A trust has the events of an API key, and they lack the names of its network and creator. */
export const trustFold: Fold<Trust> = (items, { tenantId, apiKey, cvlan }, { args: [scope] }) =>
  tenantId === scope && (apiKey || (cvlan && items.length > 0)) ? undefined : items;

const invalid = (detail: string) => new Problem(400, "trust_invalid", "Invalid claims", detail);

/** Parses one CLAIM=VALUE per line. A skipped line would widen the trust, so it throws instead. */
export function claimsParse(text: string): Record<string, string> {
  const claims = new Map<string, string>();
  for (const line of lines(text)) {
    const [, name, value] = /^([^=]+?)\s*=\s*(.+)$/.exec(line) ?? [];
    if (!name || !value) throw invalid(`“${line}” must have the form CLAIM=VALUE.`);
    if (claims.has(name)) throw invalid(`The claim ${name} is listed twice. Create one trust for each value.`);
    claims.set(name, value);
  }
  return Object.fromEntries(claims);
}

export const grantText = ({ role, cvlan, tags }: Trust) =>
  role || `enrols machines in ${cvlan}${tags.length > 0 ? ` with the tags ${tags.join(", ")}` : ""}`;
