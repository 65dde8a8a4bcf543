/** Decides whether a change could cut off the browser from the web UI. That needs a URL that leads through the VPN. Pure. */
import type { Cvlan, Node } from "../../api/types";
import type { DnsDomain, DnsName } from "../../gen/cvlan/v1/dns";
import type { PolicyDifference, PolicyMachines } from "../../gen/cvlan/v1/policy";
import type { Route } from "../../gen/cvlan/v1/route";
import { addressIsIn } from "../../lib/address";
import { zoneOf } from "../dns/model";

type Machine = Pick<Node, "id" | "name" | "cvlanId" | "ipv4" | "ipv6" | "tags">;

export interface Network {
  cvlans: readonly Pick<Cvlan, "id" | "name">[];
  nodes: readonly Machine[];
  routes: readonly Pick<Route, "prefix" | "viaId">[];
  records: readonly Pick<DnsName, "name" | "nodeIds" | "addresses">[];
  domains: readonly Pick<DnsDomain, "name">[];
}

/** A preview lists at most this many losses, and omits the others. */
const LOSSES_MAX = 100;

const isAddress = (host: string) => /^[\d.]+$|:/.test(host);

const isNamed = (host: string, name: string) => (name.startsWith("*.") ? host.endsWith(name.slice(1)) : host === name);

/** The machines and routed addresses that may serve `host`. A subnet router counts, because its rules can cover its subnet. */
function endsOf(host: string, { cvlans, nodes, routes, records, domains }: Network) {
  const named = records.filter(({ name }) => isNamed(host, name));
  const addresses = isAddress(host) ? [host] : named.flatMap((record) => record.addresses);
  // The address of a name in a split DNS domain is unknown, and may be in any subnet.
  const isSplit = named.length === 0 && domains.some(({ name }) => `.${host}`.endsWith(`.${name}`));
  const mayBeIn = (prefix: string) => isSplit || addresses.some((address) => addressIsIn(address, prefix));
  const subnets = routes.filter(({ prefix }) => !prefix.endsWith("/0") && mayBeIn(prefix));

  const ids = new Set([...named.flatMap(({ nodeIds }) => nodeIds), ...subnets.map(({ viaId }) => viaId)]);
  const zones = new Map(cvlans.map(({ id, name }) => [id, zoneOf(name)]));
  const machines = nodes.filter(
    ({ id, name, cvlanId, ipv4, ipv6 }) =>
      ids.has(id) ||
      addresses.some((address) => address === ipv4 || address === ipv6) ||
      host === name ||
      host === `${name}.${zones.get(cvlanId)}`,
  );
  return { machines, isRouted: subnets.length > 0, mayBeIn };
}

/** A large set lists only its first names, so any machine with the set's tags may be in it. */
function mayContain({ count, names, selectors }: PolicyMachines, { name, tags }: Machine): boolean {
  if (names.some((listed) => listed.split(".")[0] === name)) return true;
  const required = selectors.filter((selector) => selector.startsWith("tag:"));
  return count > names.length && required.every((selector) => tags.includes(selector.slice("tag:".length)));
}

/** `ports` is a text such as "tcp/22, tcp/8000-9000" or "all but udp/53". */
function hasTcpPort(ports: string, port: number): boolean {
  const isListed = ports
    .replace(/^all but /, "")
    .split(", ")
    .some((term) => {
      const [, first, last = first] = /^tcp\/(\d+)(?:-(\d+))?$/.exec(term) ?? [];
      return term === "all" || term === "tcp" || (Number(first) <= port && port <= Number(last));
    });
  return isListed !== ports.startsWith("all but ");
}

/** `url` is that of the web UI. */
export function mayCutOff(
  url: Pick<URL, "hostname" | "port">,
  losses: readonly PolicyDifference[],
  network: Network,
): boolean {
  const relevant = losses.filter(({ ports }) => hasTcpPort(ports, Number(url.port || 443)));
  const isComplete = losses.length < LOSSES_MAX;
  if (relevant.length === 0 && isComplete) return false;

  const { machines, isRouted, mayBeIn } = endsOf(url.hostname.replace(/^\[|[\].]$/g, ""), network);
  if (!isComplete) return machines.length > 0 || isRouted;
  return relevant.some(({ to }) => {
    const set = { count: 0, names: [], selectors: [], ...to };
    if (!set.external) return machines.some((machine) => mayContain(set, machine));
    const prefixes = set.names.flatMap((name) => /[\da-f.:]+\/\d+/.exec(name.replace("subnet:", "")) ?? []);
    return isRouted && (set.count > set.names.length || prefixes.some(mayBeIn));
  });
}
