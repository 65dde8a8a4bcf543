/** The filters of the Traffic page, and what the page makes of the graph's edges. */
import type { FlowCoverage, FlowEdge, FlowStart } from "../../gen/cvlan/v1/flow";
import { filterQuery } from "../../lib/filter";
import { bytes, count, plural, timeFull } from "../../lib/format";
import { ROUTE_TRAFFIC, routeHref } from "../../lib/route";
import type { RuleDraft } from "../access/draft";
import { wordsOf } from "../access/words";

export const UNFILTERED = { from: "", to: "", involving: "", port: "", verdict: "", rule: "" };
export const FLOW_FILTER = { ...UNFILTERED, since: "24h", until: "", by: "tag", sort: "last" };
export type FlowFilter = typeof FLOW_FILTER;

export const VERDICTS = [
  ["", "Any"],
  ["allow", "Allowed"],
  ["deny", "Denied"],
] as const;

export const SORTS = [
  ["last", "Last seen"],
  ["connections", "Connections"],
  ["bytes", "Data"],
] as const;

export const trafficHref = (tenant: string, filter: Partial<FlowFilter>) =>
  routeHref(tenant, ROUTE_TRAFFIC, "", filterQuery(FLOW_FILTER, filter));

export const isFiltered = (filter: FlowFilter) =>
  Object.entries(filter).some(([name, value]) => name in UNFILTERED && value !== "");

export const isDenied = ({ verdict }: { verdict: string }) => verdict === "deny";

export const connectionsOf = ({ connections }: FlowEdge) => Number(connections);

export const portText = (port: string) => (port === "many" ? "many ports" : port);

/** tcp/443, tcp/22 +3 */
export function portsText({ ports, portCount }: FlowEdge, most = ports.length): string {
  const shown = ports.slice(0, most).map(portText);
  return shown.join(", ") + (portCount > shown.length ? ` +${count(portCount - shown.length)}` : "");
}

export function edgeText(edge: FlowEdge): string {
  const ends = `${wordsOf(edge.from)} to ${wordsOf(edge.to)} on ${portsText(edge)}`;
  const connections = plural(Number(edge.connections), "connection");
  return isDenied(edge) ? `${ends}: ${connections} denied` : `${ends}: ${connections}, ${bytes(Number(edge.bytes))}`;
}

/** At least every fourth edge is a denied one, while there are any. They have few connections, but matter most. */
const ALLOWED_PER_DENIED = 3;

/** The edges in the order of the diagram's pages: the busiest first. */
export function edgesShown(edges: readonly FlowEdge[], filter: FlowFilter): FlowEdge[] {
  // A machine counts for each of its tags. After a click on one tag, its other tags would repeat the same traffic.
  const isRepeat = (edge: FlowEdge, side: "from" | "to") =>
    filter[side].startsWith(`${filter.by}:`) &&
    edge[side] !== filter[side] &&
    edges.some((other) => other[side] === filter[side]);
  const sorted = edges
    .filter((edge) => !isRepeat(edge, "from") && !isRepeat(edge, "to"))
    .sort((a, b) => Number(b.connections) - Number(a.connections));

  const allowed = sorted.filter((edge) => !isDenied(edge));
  const mixed = sorted.filter(isDenied).flatMap((edge) => [...allowed.splice(0, ALLOWED_PER_DENIED), edge]);
  return [...mixed, ...allowed];
}

/** A rule can name only TCP and UDP ports. The draft omits the others, and never widens them to `all`. */
export const draftOf = ({ from, to, ports }: FlowEdge): RuleDraft => ({
  from: [from],
  to: [to],
  ports: ports.filter((port) => /^(tcp|udp)\//.test(port)),
});

/** Removes the gaps before `starts`, and the last warning, which describes them. The UI shows that time as "Recorded since". */
export function withoutStartGaps(coverage: FlowCoverage): FlowCoverage {
  const gaps = coverage.gaps.filter(({ cause, since }) => cause !== "off" || since !== coverage.since);
  // An earlier controller omits `starts`, or those gaps.
  if (!coverage.starts?.length || gaps.length === coverage.gaps.length) return coverage;
  return { ...coverage, gaps, warnings: coverage.warnings.slice(0, -1) };
}

const STARTS_NAMED_MAX = 5;

/** Empty unless flow logs were turned on within the period. An earlier controller omits `starts`. */
export function startsText(starts: readonly FlowStart[] = []): string {
  const parts = starts.slice(0, STARTS_NAMED_MAX).map(({ cvlan, since }) => `since ${timeFull(since)} in ${cvlan}`);
  if (starts.length > parts.length) parts.push(`and ${count(starts.length - parts.length)} more`);
  return parts.length > 0 ? `Recorded ${parts.join("; ")}` : "";
}
