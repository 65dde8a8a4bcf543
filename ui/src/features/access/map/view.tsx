/** The Map tab of the access rules: who may reach what. Its filter is stored in the URL. */
import type { Tenant } from "../../../api/types";
import type { Policy } from "../../../gen/cvlan/v1/policy";
import { Filters, Segments, TextFilter } from "../../../kit/filters";
import { Section } from "../../../kit/section";
import { NoRows, QueryState } from "../../../kit/table";
import { filterEditor, filterParse } from "../../../lib/filter";
import type { Route } from "../../../lib/route";
import { GROUPINGS } from "../../diagram/diagram";
import { ruleHref } from "../rule-links";
import { usePolicyGraph } from "./api";
import { AccessGraph } from "./graph";
import { isFiltered, MAP_FILTER, type MapFilter, mapHref, UNFILTERED } from "./model";

interface MapProps {
  tenant: Tenant;
  route: Route;
  policy: Policy;
  selectors: readonly string[];
  showsUsers: boolean;
}

export function AccessMap({ tenant, route, policy, selectors, showsUsers }: MapProps) {
  const filter = filterParse(MAP_FILTER, route.query);
  const href = (change: Partial<MapFilter>) => mapHref(tenant.slug, { ...filter, ...change });
  const { bind } = filterEditor(MAP_FILTER, href);
  const query = usePolicyGraph(tenant.id, filter, showsUsers);
  const graph = query.data?.items[0];
  const isEmpty = graph?.edges.length === 0 && graph.omitted === 0;

  const ends = selectors.filter((selector) => selector !== "same-cvlan");
  const groupings = GROUPINGS.filter(([by]) => showsUsers || by !== "user");
  const links = { filtered: href, rule: (name: string) => ruleHref(tenant.slug, name) };
  return (
    <>
      <Filters clearHref={isFiltered(filter) && href(UNFILTERED)}>
        <TextFilter label="Source" placeholder="group:staff" known={ends} {...bind("from")} />
        <TextFilter label="Destination" placeholder="tag:db" known={ends} {...bind("to")} />
        <TextFilter
          label="Port"
          placeholder="443 or udp/53"
          known={policy.services.map(({ name }) => name)}
          {...bind("port")}
        />
        <TextFilter label="Rule" known={policy.rules.map(({ name }) => name)} {...bind("rule")} />
      </Filters>
      <Section
        title="Who may reach what"
        more="Enabled machines, each within its own network."
        actions={<Segments label="Show by" value={filter.by} options={groupings} href={(by) => href({ by })} />}
        flush
      >
        <QueryState query={query} />
        <div aria-busy={query.isPlaceholderData}>
          {isEmpty && <NoRows>{emptyText(tenant, policy, filter)}</NoRows>}
          {graph && !isEmpty && <AccessGraph {...{ graph, links }} query={filter} />}
        </div>
      </Section>
    </>
  );
}

function emptyText(tenant: Tenant, policy: Policy, filter: MapFilter): string {
  if (tenant.nodeCount < 2) return "The map appears when a network has two machines.";
  const rule = policy.rules.find(({ name }) => name === filter.rule);
  if (filter.rule && !rule) return "No rule has this name.";
  if (rule?.disabled) return "This rule is disabled.";
  if (isFiltered(filter)) return "No access matches these filters.";
  return "The rules allow no connection between the enabled machines of a network.";
}
