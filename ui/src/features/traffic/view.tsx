/** The Traffic page. One filter, which is stored in the URL, selects the time axis, the diagram and the table. */
import { useMemo } from "react";
import type { Tenant, User } from "../../api/types";
import type { FlowEdge, FlowGraph } from "../../gen/cvlan/v1/flow";
import { Button } from "../../kit/button";
import { Filters, PeriodFilter, Segments, SelectFilter, TextFilter } from "../../kit/filters";
import { Pager } from "../../kit/pager";
import { Empty, PageBody, PageHead } from "../../kit/panel";
import { Section } from "../../kit/section";
import { NoRows, QueryState } from "../../kit/table";
import { filterEditor, filterParse, filterQuery } from "../../lib/filter";
import { count } from "../../lib/format";
import { type Route, routeGo } from "../../lib/route";
import { draftHref } from "../access/draft";
import { selectorsKnown, useMachinesNamed } from "../access/known";
import { SuggestButton } from "../access/suggest";
import { hasFlowLogs, useCvlans } from "../cvlan/model";
import { GROUPINGS } from "../diagram/diagram";
import { useLinePages } from "../diagram/pages";
import { mayManageNetworks, mayReadFlows } from "../user/model";
import { useFlowGraph } from "./api";
import { Coverage } from "./coverage";
import { TrafficDiagram } from "./diagram";
import { FlowTable } from "./flows";
import { TrafficIntro } from "./intro";
import {
  draftOf,
  edgesShown,
  edgeText,
  FLOW_FILTER,
  type FlowFilter,
  isFiltered,
  SORTS,
  trafficHref,
  UNFILTERED,
  VERDICTS,
} from "./model";
import { axisOf } from "./periods";
import { TimeAxis } from "./time-axis";

const TABLE_ROWS = 50;

export function TrafficView({ user, tenant, route }: { user: User; tenant: Tenant; route: Route }) {
  const cvlans = useCvlans(tenant.id);
  if (!mayReadFlows(user)) {
    return (
      <Empty alone title="Your role cannot view traffic">
        <p className="text-muted">Only administrators and auditors can view it.</p>
      </Empty>
    );
  }

  const filter = filterParse(FLOW_FILTER, route.query);
  const href = (change: Partial<FlowFilter>) => trafficHref(tenant.slug, { ...filter, ...change });
  const isOn = cvlans.data?.items.some(hasFlowLogs);
  // Records outlive the switch.
  const showsRecords = isOn || Object.keys(filterQuery(FLOW_FILTER, filter)).length > 0;
  return (
    <>
      <PageHead
        title="Traffic"
        more="Who connected to what, and who was denied."
        actions={isOn && mayManageNetworks(user) && <SuggestButton tenantId={tenant.id} />}
      />
      <PageBody>
        {showsRecords ? <Records {...{ user, tenant, filter, href }} /> : <QueryState query={cvlans} />}
        {!showsRecords && cvlans.data && <TrafficIntro {...{ user, tenant }} cvlans={cvlans.data.items} />}
      </PageBody>
    </>
  );
}

interface RecordsProps {
  user: User;
  tenant: Tenant;
  filter: FlowFilter;
  href: (change: Partial<FlowFilter>) => string;
}

function Records(props: RecordsProps) {
  const { tenant, filter, href } = props;
  const graph = useFlowGraph(tenant.id, filter);
  const axis = graph.data && axisOf(graph.data);
  const coverage = <Coverage of={graph.data?.coverage} />;
  const groupings = <Segments label="Show by" value={filter.by} options={GROUPINGS} href={(by) => href({ by })} />;
  const sorts = <Segments label="Sort by" value={filter.sort} options={SORTS} href={(sort) => href({ sort })} />;
  return (
    <>
      <FlowFilters {...props} />
      {axis && (
        <Section title="Over time" more="Connections, in local time." flush>
          <div aria-busy={graph.isPlaceholderData} className="border-b">
            <TimeAxis {...{ axis, href }} />
          </div>
          {coverage}
        </Section>
      )}
      <Section title="Who talks to whom" actions={groupings} flush>
        <QueryState query={graph} />
        <div aria-busy={graph.isPlaceholderData}>{graph.data && <Graph {...props} graph={graph.data} />}</div>
        {!axis && coverage}
      </Section>
      {Boolean(graph.data?.edges.length) && (
        <Section title="Flows" actions={sorts} flush>
          <FlowTable {...{ tenant, filter }} rows={TABLE_ROWS} />
        </Section>
      )}
    </>
  );
}

/** Selectors such as `same-user` make sense only in a rule. */
const isEnd = (selector: string) => /^(group|tag|cvlan|user|node):/.test(selector);

function FlowFilters({ tenant, filter, href }: RecordsProps) {
  const machines = useMachinesNamed(tenant);
  const known = useMemo(() => [...selectorsKnown(machines).filter(isEnd), "internet"], [machines]);
  const { apply, bind } = filterEditor(FLOW_FILTER, href);
  return (
    <Filters clearHref={isFiltered(filter) && href(UNFILTERED)}>
      {filter.involving && <TextFilter label="Either end" known={known} {...bind("involving")} />}
      {filter.rule && <TextFilter label="Rule" {...bind("rule")} />}
      <TextFilter label="Source" placeholder="user:ann" known={known} {...bind("from")} />
      <TextFilter label="Destination" placeholder="db or tag:db" known={known} {...bind("to")} />
      <TextFilter label="Port" placeholder="443 or udp/53" {...bind("port")} />
      <SelectFilter label="Verdict" options={VERDICTS} {...bind("verdict")} />
      <PeriodFilter value={filter} onChange={apply} />
    </Filters>
  );
}

function Graph({ graph, ...props }: RecordsProps & { graph: FlowGraph }) {
  const { filter, href } = props;
  const all = edgesShown(graph.edges, filter);
  const { edges, pager, range } = useLinePages(all, filter);
  if (all.length === 0) {
    const what = isFiltered(filter) ? "No recorded connection matches" : "No connections were recorded";
    return <NoRows>{what} in this period. Machines report once a minute.</NoRows>;
  }

  const omitted = graph.edgeCount - graph.edges.length;
  const rest = omitted > 0 ? ` Use the filters to find ${count(omitted)} more.` : "";
  const selected = all.filter(({ from, to }) => all.length === 1 || (from === filter.from && to === filter.to));
  return (
    <>
      <Pager {...pager} text={`${range}, the busiest first.${rest}`} />
      <TrafficDiagram {...{ edges, href }} />
      {selected.map((edge) => (
        <SelectedEdge key={edge.verdict} {...props} edge={edge} />
      ))}
    </>
  );
}

function SelectedEdge({ user, tenant, edge }: RecordsProps & { edge: FlowEdge }) {
  return (
    <div className="flex flex-wrap items-center gap-x-4 gap-y-2 border-b bg-wash px-4 py-2.5">
      <p className="min-w-0 flex-1 basis-64 wrap-anywhere">From {edgeText(edge)}.</p>
      {mayManageNetworks(user) && (
        <Button variant="solid" icon="plus" onClick={() => routeGo(draftHref(tenant.slug, draftOf(edge)))}>
          New rule for this traffic
        </Button>
      )}
    </div>
  );
}
