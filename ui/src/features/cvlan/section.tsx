import { useState } from "react";
import type { Cvlan, Tenant, User } from "../../api/types";
import { Button } from "../../kit/button";
import { Commands } from "../../kit/copy";
import { dialogOpen } from "../../kit/open";
import { Empty, Skeleton } from "../../kit/panel";
import { StateMark, TONE_TEXT, toneCompare, toneNeedsAttention } from "../../kit/state";
import { count, plural } from "../../lib/format";
import { routeHref } from "../../lib/route";
import { usePaths } from "../network/api";
import { type Paths, pathsOfNetwork, worstPath } from "../network/paths";
import { SystemTile } from "../node/system";
import type { SectionProps } from "../noun";
import { mayManageNetworks } from "../user/model";
import { CvlanCreateDialog } from "./dialogs";
import { rangeAlert, useCvlans } from "./model";
import { RangeUsage } from "./range";

/** A longer list has a search field. */
const FIND_ABOVE = 10;
/** Maximum number of rendered rows. */
const SHOWN_MAX = 200;

/** Lists the networks, each with the usage of its range and its most severe path problem. */
export function CvlanSection({ tenant }: SectionProps) {
  const { data } = useCvlans(tenant.id);
  const paths = usePaths(tenant.id);
  const [text, setText] = useState("");
  if (!data) return <Skeleton />;
  const found = data.items
    .filter(({ name, ipv4Cidr, ipv6Cidr }) => `${name} ${ipv4Cidr} ${ipv6Cidr}`.includes(text.trim().toLowerCase()))
    .toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  return (
    <section aria-label="Networks" className="card @container overflow-clip">
      {data.items.length > FIND_ABOVE && (
        <input
          type="search"
          aria-label="Find a network"
          placeholder="Find by name or range…"
          className="input m-4 w-[calc(100%-2rem)]"
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
      )}
      <ul className="divide-y divide-line/60">
        {found.slice(0, SHOWN_MAX).map((cvlan) => (
          <NetworkLine key={cvlan.id} tenant={tenant.slug} cvlan={cvlan} paths={pathsOfNetwork(paths, cvlan.id)} />
        ))}
      </ul>
      {found.length > SHOWN_MAX && (
        <p className="px-4 py-2 text-xs text-muted">
          {count(found.length - SHOWN_MAX)} more. Search by name to find them.
        </p>
      )}
      {found.length === 0 && <p className="px-4 py-2 text-muted">No network matches.</p>}
    </section>
  );
}

function NetworkLine({ tenant, cvlan, paths }: { tenant: string; cvlan: Cvlan; paths: Paths }) {
  const { name, ipv4Cidr, ipv6Cidr, nodeCount } = cvlan;
  const worst = worstPath(paths);
  // Without a problem, show the gateway, on which all devices depend.
  const summary = worst && toneNeedsAttention(worst.tone) ? worst : paths.ingress[0];
  const alert = rangeAlert(cvlan);
  const lines = [
    ...(alert ? [alert] : []),
    ...(summary ? [{ tone: summary.tone, text: `${summary.name || summary.target}: ${summary.text}` }] : []),
  ].sort((a, b) => toneCompare(a.tone, b.tone));
  return (
    <li className="relative grid min-h-15 items-center gap-x-6 gap-y-1 px-4 py-2.5 hover:bg-raised/60 @min-[48rem]:grid-cols-[minmax(8rem,1fr)_14rem_minmax(0,1.5fr)]">
      <span className="flex min-w-0 items-center gap-2.5">
        <SystemTile icon="networks" />
        <span className="min-w-0">
          <a href={routeHref(tenant, name)} className="font-semibold wrap-anywhere after:absolute after:inset-0">
            {name}
          </a>
          <span className="num block truncate text-xs text-muted" title={ipv6Cidr}>
            {ipv4Cidr}
            {ipv6Cidr && " + IPv6"} · {plural(nodeCount, "machine")}
          </span>
        </span>
      </span>
      <span className="text-sm text-muted @max-[48rem]:pl-11 @max-[48rem]:empty:hidden">
        <RangeUsage cvlan={cvlan} />
      </span>
      <span className="min-w-0 @max-[48rem]:pl-11 @max-[48rem]:empty:hidden">
        {lines.map(({ tone, text }) => (
          <span key={text} className={`flex gap-2 ${TONE_TEXT[tone]}`}>
            <StateMark tone={tone} className="mt-0.75" />
            {text}.
          </span>
        ))}
      </span>
    </li>
  );
}

interface NoneProps {
  user: User;
  tenant: Tenant;
  alone?: boolean;
}

export function NetworkNone({ user, tenant, alone = false }: NoneProps) {
  return (
    <Empty alone={alone} title={`${tenant.slug} has no network yet`}>
      <p>
        A network is a mesh VPN with its own IPv4 range and an optional IPv6 range. By default it gets the next free
        /24.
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
    variant="solid"
    icon="plus"
    onClick={() => dialogOpen((close) => <CvlanCreateDialog tenant={tenant} onClose={close} />)}
  >
    New network
  </Button>
);
