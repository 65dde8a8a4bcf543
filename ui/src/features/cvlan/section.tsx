import { useState } from "react";
import type { Cvlan, Tenant, User } from "../../api/types";
import { Button } from "../../kit/button";
import { Commands } from "../../kit/copy";
import { dialogOpen } from "../../kit/open";
import { Empty, Waiting } from "../../kit/panel";
import { StateMark, TONE_TEXT, toneCalls } from "../../kit/state";
import { count, plural } from "../../lib/format";
import { routeHref } from "../../lib/route";
import { useWays } from "../network/api";
import { type Ways, waysOfNetwork, waysWorst } from "../network/ways";
import type { SectionProps } from "../noun";
import { mayManageNetworks } from "../user/model";
import { useCvlans } from "./api";
import { CvlanCreateDialog } from "./dialogs";

/** A longer list has a field to search it. */
const FIND_ABOVE = 10;
/** Lines drawn. A search finds the others. */
const SHOWN_MAX = 200;

/** The networks of a tenant, each with the way that needs somebody most. */
export function CvlanSection({ tenant }: SectionProps) {
  const { data } = useCvlans(tenant.id);
  const ways = useWays(tenant.id);
  const [text, setText] = useState("");
  if (!data) return <Waiting />;
  const found = data.items
    .filter(({ name, ipv4Cidr, ipv6Cidr }) => `${name} ${ipv4Cidr} ${ipv6Cidr}`.includes(text.trim().toLowerCase()))
    .toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  return (
    <section aria-label="Networks" className="@container px-4 pb-4">
      {data.items.length > FIND_ABOVE && (
        <input
          type="search"
          aria-label="Find a network"
          placeholder="Find by name or range…"
          className="input my-2"
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
      )}
      <ul className="divide-y divide-line/60">
        {found.slice(0, SHOWN_MAX).map((cvlan) => (
          <NetworkLine key={cvlan.id} tenant={tenant.slug} cvlan={cvlan} ways={waysOfNetwork(ways, cvlan.id)} />
        ))}
      </ul>
      {found.length > SHOWN_MAX && (
        <p className="py-2 text-xs text-muted">{count(found.length - SHOWN_MAX)} more. Search by name to find them.</p>
      )}
      {found.length === 0 && <p className="py-2 text-muted">No network matches.</p>}
    </section>
  );
}

function NetworkLine({ tenant, cvlan, ways }: { tenant: string; cvlan: Cvlan; ways: Ways }) {
  const { name, ipv4Cidr, ipv6Cidr, nodeCount } = cvlan;
  const worst = waysWorst(ways);
  // What works is worth a line only for the gateway, on which all devices depend.
  const said = worst && toneCalls(worst.tone) ? worst : ways.ins[0];
  const tone = said?.tone ?? "ok";
  return (
    <li className="relative grid min-h-11 items-center gap-x-4 py-1.5 hover:bg-raised/60 @min-[48rem]:grid-cols-[minmax(8rem,16rem)_12rem_7rem_minmax(0,1fr)]">
      <span className="flex min-w-0 items-center gap-2.5">
        {said ? <StateMark tone={tone} /> : <span className="w-3.5 shrink-0" />}
        <a href={routeHref(tenant, name)} className="min-w-0 font-medium wrap-anywhere after:absolute after:inset-0">
          {name}
        </a>
      </span>
      <span className="mono truncate text-muted @max-[48rem]:pl-6" title={ipv6Cidr}>
        {ipv4Cidr}
        {ipv6Cidr && " + IPv6"}
      </span>
      <span className="num text-muted @max-[48rem]:pl-6">{plural(nodeCount, "machine")}</span>
      <span className={`min-w-0 @max-[48rem]:pl-6 ${TONE_TEXT[tone]}`}>
        {said && `${said.name || said.place}: ${said.text}.`}
      </span>
    </li>
  );
}

interface NoneProps {
  user: User;
  tenant: Tenant;
  /** As in `Empty`. */
  alone?: boolean;
}

/** Stands for the machines, and for the networks, of a tenant that has no network. */
export function NetworkNone({ user, tenant, alone = false }: NoneProps) {
  return (
    <Empty alone={alone} title={`${tenant.slug} has no network yet`}>
      <p>
        A network (CVLAN) is a mesh VPN with its own IPv4 range and an optional IPv6 range. By default it gets the next
        free /24.
      </p>
      <Commands
        label="Copy the command that creates a network"
        lines={[`cvlanctl -t ${tenant.slug} cvlan create prod --ipv6 auto`]}
      />
      {mayManageNetworks(user) && (
        <div>
          <CvlanCreateButton tenant={tenant} />
        </div>
      )}
    </Empty>
  );
}

export const CvlanCreateButton = ({ tenant }: { tenant: Tenant }) => (
  <Button
    look="solid"
    icon="plus"
    onClick={() => dialogOpen((close) => <CvlanCreateDialog tenant={tenant} onClose={close} />)}
  >
    New network
  </Button>
);
