import type { ReactNode } from "react";
import type { Node, Tenant, User } from "../../api/types";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { Section } from "../../kit/section";
import { naturalCompare } from "../../lib/format";
import { ROUTE_ACCESS, routeHref } from "../../lib/route";
import { ChangeList } from "../change/list";
import { RouteLine, useRoutes } from "../route";
import { useNodeGroups } from "./related";

const HISTORY_STEP = 10;

interface ListProps {
  title: string;
  query: { data: unknown; error: unknown; refetch: () => unknown };
  /** The text for an empty list. */
  none: string;
  lines: readonly ReactNode[];
}

function List({ title, query: { data, error, refetch }, none, lines }: ListProps) {
  return (
    <Section title={title}>
      {!data && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={1} />)}
      {Boolean(data) && lines.length === 0 && <p className="py-2 text-muted">{none}</p>}
      <ul className="divide-y divide-line/60">{lines}</ul>
    </Section>
  );
}

export function NodeRoutesAndGroups({ tenant, node, mayWrite }: { tenant: Tenant; node: Node; mayWrite: boolean }) {
  const routes = useRoutes(tenant.id);
  const groups = useNodeGroups(node);
  const routeLines = (routes.data?.items ?? [])
    .filter(({ viaId }) => viaId === node.id)
    .toSorted((a, b) => naturalCompare(a.prefix, b.prefix))
    .map((route) => <RouteLine key={route.id} tenant={tenant.slug} {...{ route, mayWrite }} />);
  const groupLines = (groups.data?.items ?? []).map(({ id, name, description }) => (
    <li key={id} className="py-1.5 wrap-anywhere touch:py-0">
      <a
        href={routeHref(tenant.slug, ROUTE_ACCESS, "", { show: "groups" })}
        className="font-medium text-accent hover:underline touch:inline-block touch:py-2.5"
      >
        {name}
      </a>{" "}
      <bdi className="text-muted">{description}</bdi>
    </li>
  ));
  return (
    <div className="grid gap-7 min-[75rem]:grid-cols-2">
      <List title="Routes" query={routes} none="Not a subnet router or exit node." lines={routeLines} />
      <List title="Groups" query={groups} none="Not in any group." lines={groupLines} />
    </div>
  );
}

export function NodeHistory({ user, node }: { user: User; node: Node }) {
  return (
    <Section title="History" flush>
      <ChangeList user={user} tenantId={node.tenantId} kind="node" id={node.id} step={HISTORY_STEP} Heading="h3" />
    </Section>
  );
}
