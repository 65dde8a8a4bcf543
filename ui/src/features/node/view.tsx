import { isPast } from "../../api/past";
import type { Cvlan, Tenant, User } from "../../api/types";
import { PageBody, PageHead, Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { useShortcut } from "../../lib/hooks";
import { type Route, routeGo, routeHref, useRedirect } from "../../lib/route";
import { NodeAccess } from "../access/reach";
import { NodeChain } from "../chain/view";
import { hasFlowLogs, useCvlans } from "../cvlan/model";
import { useMachines } from "../machines/api";
import { listHref } from "../machines/views";
import { useAllowedNodeActions } from "../role/api";
import { useShowsFlows } from "../traffic/api";
import { Connections } from "../traffic/flows";
import { mayManageNetworks, mayReadLog, mayReadUsers } from "../user/model";
import { useNode } from "./api";
import { ApprovalBar } from "./approval";
import { NodeActions, NodeFacts, NodeState } from "./details";
import { NodeHistory, NodeRoutesAndGroups } from "./sections";
import { SystemTile, systemOf } from "./system";

interface ViewProps {
  user: User;
  tenant: Tenant;
  cvlan: Cvlan;
  name: string;
}

export function NodeView({ user, tenant, cvlan, name }: ViewProps) {
  const { machines, query } = useMachines(tenant);
  const machine = machines?.find(({ node, network }) => node?.name === name && network === cvlan.name);
  // The list has no public keys, and may be partial in a very large tenant.
  const lone = useNode(tenant.id, machine?.node?.id ?? (query.data?.complete === false ? name : ""));
  const node = machine?.node ? { ...machine.node, wgPublicKey: lone.data?.wgPublicKey ?? "" } : lone.data;
  const parent = { name: "Machines", href: listHref(tenant.slug) };
  const mayWrite = mayManageNetworks(user);
  const allowed = useAllowedNodeActions(user, tenant.id, node ? [node] : []);
  const showsFlows = useShowsFlows(user, tenant.id) && hasFlowLogs(cvlan);
  useShortcut("Escape", () => routeGo(parent.href));
  if (!node) {
    if (query.isPending || lone.isLoading) return <Skeleton rows={8} />;
    return <NodeGone {...{ parent, name }} error={lone.error ?? query.error} />;
  }
  const isPending = node.state === "pending_approval";
  const access = <NodeAccess key={node.id} {...{ tenant, node }} showsUsers={mayReadUsers(user, tenant.id)} />;
  return (
    <section aria-label={`Machine ${node.name}`} className="flex min-h-0 flex-1 flex-col">
      <PageHead
        {...{ parent }}
        title={node.name}
        icon={<SystemTile {...systemOf(node)} />}
        actions={
          (mayWrite || allowed.has(node.id, "disable")) && (
            <NodeActions {...{ node, mayWrite }} mayEnable={allowed.has(node.id, "enable")} />
          )
        }
      />
      <PageBody>
        <NodeState node={node} condition={machine?.condition} />
        {allowed.refusals(node.id).map((text) => (
          <p key={text} className="wrap-anywhere text-muted">
            <bdi>{text}</bdi>
          </p>
        ))}
        {!isPending && <NodeChain {...{ tenant, cvlan, node }} />}
        <NodeFacts {...{ user, tenant, cvlan, node, mayWrite }} />
        {isPending && access}
        <NodeRoutesAndGroups {...{ tenant, node, mayWrite }} />
        {!isPending && access}
        {showsFlows && <Connections key={`flows ${node.id}`} tenant={tenant} involving={node.id} />}
        {mayReadLog(user) && <NodeHistory {...{ user, node }} />}
      </PageBody>
      {isPending && allowed.has(node.id, "approve") && <ApprovalBar node={node} mayDelete={mayWrite} />}
    </section>
  );
}

interface GoneProps {
  parent: { name: string; href: string };
  name: string;
  error: unknown;
}

function NodeGone({ parent, name, error }: GoneProps) {
  return (
    <>
      <PageHead parent={parent} title={name} />
      <div className="gutter">
        {error ? (
          <ProblemBox error={error} />
        ) : (
          <p>
            {isPast()
              ? `There was no machine ${name} in this network at this time.`
              : `There is no machine ${name} in this network. The Events page shows who renamed or deleted it.`}
          </p>
        )}
      </div>
    </>
  );
}

/** Redirects a link by node id to the node's page. */
export function NodeById({ tenant, route }: { tenant: Tenant; route: Route }) {
  const node = useNode(tenant.id, route.node);
  const cvlans = useCvlans(tenant.id);
  const cvlan = cvlans.data?.items.find((each) => each.id === node.data?.cvlanId);
  const href = cvlan && node.data && routeHref(tenant.slug, cvlan.name, node.data.name);
  useRedirect(route, href);
  const error = node.error ?? cvlans.error;
  if (!error) return <Skeleton />;
  return (
    <div className="p-4">
      <ProblemBox error={error} />
    </div>
  );
}
