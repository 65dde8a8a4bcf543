import type { ReactNode } from "react";
import type { Cvlan, Tenant, User } from "../../api/types";
import { Button, IconButton } from "../../kit/button";
import { CopyIcon } from "../../kit/copy";
import { dialogOpen } from "../../kit/open";
import { PageHead } from "../../kit/panel";
import { count, ipv4Capacity, plural } from "../../lib/format";
import { ROUTE_NETWORKS, routeHref } from "../../lib/route";
import { CvlanDeleteDialog } from "../cvlan/dialogs";
import { EnrolmentFact } from "../cvlan/enrolment";
import { GatewayFact } from "../cvlan/gateway";
import { useMachines } from "../machines/api";
import { FirstMachine } from "../machines/first";
import { shownHref } from "../machines/views";
import { DeviceAddDialog } from "../node/device";
import { TokenCreateDialog } from "../token/dialogs";
import { TokenList, TokensPartial } from "../token/list";
import { useTokens } from "../token/model";
import { Refusals } from "../token/refusals";
import { mayManageNetworks } from "../user/model";
import { NetworkPaths } from "./section";

interface ViewProps {
  user: User;
  tenant: Tenant;
  cvlan: Cvlan;
}

export function NetworkView(props: ViewProps) {
  const { user, tenant, cvlan } = props;
  const mayWrite = mayManageNetworks(user);
  return (
    <>
      <PageHead
        parent={{ name: "Networks", href: routeHref(tenant.slug, ROUTE_NETWORKS) }}
        title={cvlan.name}
        actions={mayWrite && <Actions {...props} />}
      />
      <section aria-label={`About ${cvlan.name}`} className="min-h-0 flex-1 overflow-auto">
        <Facts {...props} />
        {cvlan.nodeCount === 0 && <FirstMachine {...{ user, tenant }} cvlans={[cvlan]} />}
        <NetworkPaths {...props} />
        <Tokens {...props} />
      </section>
    </>
  );
}

function Actions({ tenant, cvlan }: ViewProps) {
  return (
    <>
      <IconButton
        icon="trash"
        label={`Delete network ${cvlan.name}`}
        onClick={() => dialogOpen((close) => <CvlanDeleteDialog {...{ tenant, cvlan }} onClose={close} />)}
      />
      <Button
        icon="device"
        onClick={() => dialogOpen((close) => <DeviceAddDialog tenant={tenant} cvlans={[cvlan]} onClose={close} />)}
      >
        <span className="phone:sr-only">Add device</span>
      </Button>
      <Button
        variant="solid"
        icon="plus"
        onClick={() => dialogOpen((close) => <TokenCreateDialog tenant={tenant} cvlanId={cvlan.id} onClose={close} />)}
      >
        <span className="phone:sr-only">Add machine</span>
      </Button>
    </>
  );
}

function Facts({ user, tenant, cvlan }: ViewProps) {
  const machines = useMachines(tenant).machines?.filter(({ network }) => network === cvlan.name) ?? [];
  // Refused machines are listed with the tokens instead.
  const needs = machines.filter(({ node, facts }) => node && facts.trouble).length;
  const capacity = ipv4Capacity(cvlan.ipv4Cidr);
  const facts: readonly (readonly [string, ReactNode])[] = [
    [
      "Machines",
      <a
        key="m"
        href={shownHref(tenant.slug, { filter: `network ${cvlan.name}` })}
        className="font-medium text-accent hover:underline touch:py-2.5"
      >
        {plural(cvlan.nodeCount, "machine")}
        {needs > 0 && `, of which ${count(needs)} ${needs === 1 ? "needs" : "need"} attention`}
      </a>,
    ],
    ["Address range", <Ranges key="r" cvlan={cvlan} />],
    ...(capacity ? [["Addresses", `${count(cvlan.nodeCount)} of ${count(capacity)} in use`] as const] : []),
    [
      "DNS names",
      <span key="n" className="mono">
        NAME.{cvlan.name}.internal
      </span>,
    ],
    ["Enrolment", <EnrolmentFact key="e" {...{ cvlan, user }} tenant={tenant.slug} />],
    ["Gateway", <GatewayFact key="g" {...{ cvlan, user }} />],
  ];
  return (
    <dl className="flex flex-wrap gap-x-9 gap-y-2.5 border-b px-4 pb-3.5">
      {facts.map(([term, value]) => (
        <div key={term} className="min-w-0">
          <dt className="text-xs text-muted">{term}</dt>
          <dd className="num">{value}</dd>
        </div>
      ))}
    </dl>
  );
}

const Ranges = ({ cvlan: { ipv4Cidr, ipv6Cidr } }: { cvlan: Cvlan }) =>
  [ipv4Cidr, ipv6Cidr].filter(Boolean).map((range) => (
    <span key={range} className="flex items-center gap-1">
      <span className="mono wrap-anywhere">{range}</span>
      <CopyIcon text={range} label={`Copy ${range}`} />
    </span>
  ));

function Tokens({ user, tenant, cvlan }: ViewProps) {
  const tokens = useTokens(tenant.id);
  const mine = (tokens.data?.items ?? []).filter(({ cvlanId }) => cvlanId === cvlan.id);
  return (
    <div className="max-w-2xl px-4 py-4">
      <h2 className="label border-b pb-1">Tokens</h2>
      {mine.length > 0 && <TokenList tokens={mine} mayDelete={mayManageNetworks(user)} />}
      {tokens.data?.complete && mine.length === 0 && (
        <p className="py-2 text-muted">No tokens. Machines join this network with a registration token.</p>
      )}
      {tokens.data?.complete === false && <TokensPartial />}
      <Refusals tenantId={tenant.id} tokenIds={mine.map(({ id }) => id)} />
    </div>
  );
}
