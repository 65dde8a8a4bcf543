/** The table of conversations, on the Traffic page and on the pages of machines and users. */
import type { Tenant } from "../../api/types";
import type { Flow, FlowEnd } from "../../gen/cvlan/v1/flow";
import { Icon } from "../../kit/icon";
import { Pager, usePages } from "../../kit/pager";
import { userText, useUserFinder } from "../../kit/person";
import { Section, SectionLink } from "../../kit/section";
import { type Column, Detail, NoRows, QueryState, Table } from "../../kit/table";
import { bytes, count, moment, timeFull } from "../../lib/format";
import { useMinute } from "../../lib/hooks";
import { ROUTE_ANY, routeHref } from "../../lib/route";
import { ruleHref } from "../access/rule-links";
import { useFlows } from "./api";
import { Coverage } from "./coverage";
import { FLOW_FILTER, type FlowFilter, isDenied, portText, trafficHref } from "./model";

const EXCERPT_ROWS = 10;

/** The recent conversations of a machine or a user. */
export function Connections({ tenant, involving }: { tenant: Tenant; involving: string }) {
  const filter = { ...FLOW_FILTER, involving, since: "7d", by: "node" };
  const link = <SectionLink href={trafficHref(tenant.slug, filter)}>Open in Traffic</SectionLink>;
  return (
    <Section title="Connections" more="Last 7 days" actions={link} flush>
      <FlowTable {...{ tenant, filter }} rows={EXCERPT_ROWS} showsCoverage />
    </Section>
  );
}

interface TableProps {
  tenant: Tenant;
  filter: FlowFilter;
  rows: number;
  showsCoverage?: boolean;
}

export function FlowTable({ tenant, filter, rows, showsCoverage = false }: TableProps) {
  const now = useMinute();
  const pages = usePages(filter);
  const query = useFlows(tenant.id, filter, rows, pages.cursor);
  const { data } = query;
  return (
    <div aria-busy={query.isPlaceholderData}>
      <QueryState query={query} />
      {data?.items.length === 0 && <NoRows>No connections were recorded in this period.</NoRows>}
      <Table label="Flows" columns={columnsOf(tenant.slug, now)} items={data?.items ?? []} />
      <Pager pages={pages} next={data?.nextCursor} />
      {showsCoverage && <Coverage of={data?.coverage} />}
    </div>
  );
}

const columnsOf = (tenant: string, now: number): Column<Flow>[] => [
  { title: "Source", render: ({ from }) => from && <End tenant={tenant} end={from} /> },
  { title: "Destination", render: ({ to }) => to && <End tenant={tenant} end={to} /> },
  { title: "Port", render: ({ port }) => <span className="num whitespace-nowrap">{portText(port)}</span> },
  { title: "Verdict", render: (flow) => <Verdict {...{ tenant, flow }} /> },
  {
    title: "Connections",
    isNumeric: true,
    render: ({ connections, bytesSent, bytesReceived }) => (
      <>
        {count(Number(connections))}
        <Detail>
          {bytes(Number(bytesSent))} sent, {bytes(Number(bytesReceived))} received
        </Detail>
      </>
    ),
  },
  {
    title: "Last seen",
    isNumeric: true,
    render: ({ firstAt, lastAt }) => (
      <time dateTime={lastAt} title={`${timeFull(firstAt)} to ${timeFull(lastAt)}`}>
        {lastAt && moment(lastAt, now)}
      </time>
    ),
  },
];

/** The link has the id, because the name is that of the conversation's time. */
function End({ tenant, end }: { tenant: string; end: FlowEnd }) {
  const { nodeId, name, owner, ownerId, address, secondAddress, deleted } = end;
  const findUser = useUserFinder();
  const details = [
    userText(findUser(owner, ownerId)),
    address !== name && address,
    secondAddress,
    deleted && "deleted",
  ];
  return (
    <>
      {nodeId && !deleted ? (
        <a href={routeHref(tenant, ROUTE_ANY, nodeId)} className="block w-fit font-semibold hover:underline">
          {name}
        </a>
      ) : (
        <span className="font-semibold">{name}</span>
      )}
      <Detail>{details.filter(Boolean).join(" · ")}</Detail>
    </>
  );
}

function Verdict({ tenant, flow }: { tenant: string; flow: Flow }) {
  const denied = isDenied(flow);
  return (
    <>
      <span className={`flex items-center gap-1 whitespace-nowrap ${denied ? "text-bad" : ""}`}>
        <Icon name={denied ? "close" : "check"} className={denied ? "" : "text-ok"} />
        {denied ? "Denied" : "Allowed"}
      </span>
      {flow.rule && (
        <Detail>
          <a href={ruleHref(tenant, flow.rule)} className="hover:underline">
            {flow.rule}
          </a>
        </Detail>
      )}
    </>
  );
}
