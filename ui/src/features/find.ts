/** Search across all tenants. It runs on the controller, because only some machines are loaded. */
import type { Cvlan, Node, Tenant } from "../api/types";
import { routeHref } from "../lib/route";
import { nodeTextsLine } from "./node/fields";

export interface Target {
  kind:
    | "page"
    | "tenant"
    | "network"
    | "machine"
    | "subnet"
    | "user"
    | "DNS record"
    | "split DNS"
    | "access rule"
    | "connectivity";
  name: string;
  /** Distinguishes items with the same name. */
  more: string;
  href: string;
}

export interface Sources {
  cvlans: (tenant: Tenant) => Promise<readonly Cvlan[]>;
  /** Returns the first `most` nodes whose name, address or description contains `part`. */
  nodes: (tenant: Tenant, part: string, most: number) => Promise<readonly Node[]>;
}

/** Maximum number of results. */
export const TARGETS_MAX = 40;
/** Maximum number of concurrent requests. */
const AT_ONCE = 6;
/** The controller matches one term. Its results are then filtered locally by the other terms. */
const CANDIDATES = 200;
/** Maximum number of queries per tenant if every term could also match a network. */
const QUERY_TERMS_MAX = 3;

export const partsOf = (text: string) => text.toLowerCase().split(/\s+/).filter(Boolean);

const has = (text: string, parts: readonly string[]) => parts.every((part) => text.toLowerCase().includes(part));

export const tenantTarget = ({ slug, name }: Tenant): Target => ({
  kind: "tenant",
  name: slug,
  more: name === slug ? "" : name,
  href: routeHref(slug),
});

export const targetMatches = ({ name, more, kind }: Target, parts: readonly string[]) =>
  has(`${name} ${more} ${kind}`, parts);

/** Selects the terms to send. The others may match the node's tenant or network. */
function queryTerms(tenant: Tenant, cvlans: readonly Cvlan[], parts: readonly string[]): string[] {
  const longest = parts.toSorted((a, b) => b.length - a.length);
  const rest = longest.filter((part) => !has(`${tenant.slug} ${tenant.name}`, [part]));
  const own = rest.filter((part) => !cvlans.some(({ name }) => has(name, [part])));
  if (own.length > 0) return own.slice(0, 1);
  return (rest.length > 0 ? rest : longest).slice(0, QUERY_TERMS_MAX);
}

async function findIn(tenant: Tenant, parts: readonly string[], sources: Sources): Promise<Target[]> {
  const { slug } = tenant;
  const most = parts.length > 1 ? CANDIDATES : TARGETS_MAX;
  const ask = (asked: readonly string[]) =>
    Promise.all(tenant.nodeCount > 0 ? asked.map((part) => sources.nodes(tenant, part, most)) : []);
  // A single term can be sent without waiting for the network names.
  const early = parts.length === 1 ? ask(parts) : undefined;
  const [cvlans] = await Promise.all([tenant.cvlanCount > 0 ? sources.cvlans(tenant) : [], early]);
  const networks = cvlans.map(({ name, ipv4Cidr, ipv6Cidr }): Target => {
    const more = [ipv4Cidr, ipv6Cidr].filter(Boolean).join(" ");
    return { kind: "network", name: `${slug} / ${name}`, more, href: routeHref(slug, name) };
  });
  const responses = await (early ?? ask(queryTerms(tenant, cvlans, parts)));
  const nodes = [...new Map(responses.flat().map((node) => [node.id, node])).values()];
  const machines = nodes.flatMap((node): Target[] => {
    const cvlan = cvlans.find(({ id }) => id === node.cvlanId)?.name ?? "";
    const text = nodeTextsLine(node);
    const { name, ipv4, ipv6, hostname, tags, endpoints } = node;
    const all = [name, ipv4, ipv6, hostname, ...tags, ...endpoints, text, slug, tenant.name, cvlan].join(" ");
    if (!has(all, parts)) return [];
    const more = [ipv4 || ipv6, `${slug} / ${cvlan}`, text].filter(Boolean).join(" · ");
    return [{ kind: "machine", name, more, href: routeHref(slug, cvlan, name) }];
  });
  return [...networks.filter((target) => targetMatches(target, parts)), ...machines];
}

export interface Progress {
  targets: Target[];
  /** The number of tenants that responded. */
  responded: number;
  failed: number;
}

/** Searches the tenants until the result limit is reached. Calls `report` after each response. */
export async function findEverywhere(
  tenants: readonly Tenant[],
  parts: readonly string[],
  sources: Sources,
  signal: AbortSignal,
  report: (progress: Progress) => void,
): Promise<void> {
  let progress: Progress = { targets: [], responded: 0, failed: 0 };
  const waiting = [...tenants];
  const work = async () => {
    for (let tenant = waiting.shift(); tenant; tenant = waiting.shift()) {
      const found = await findIn(tenant, parts, sources).catch(() => undefined);
      if (signal.aborted || progress.targets.length >= TARGETS_MAX) return;
      const { targets, responded, failed } = progress;
      progress = found
        ? { targets: [...targets, ...found].slice(0, TARGETS_MAX), responded: responded + 1, failed }
        : { targets, responded, failed: failed + 1 };
      report(progress);
    }
  };
  await Promise.all(Array.from({ length: AT_ONCE }, work));
}
