import type { Tenant, User } from "../../api/types";
import { Button } from "../../kit/button";
import { dialogOpen } from "../../kit/open";
import { Section } from "../../kit/section";
import { StateMark, TONE_TEXT } from "../../kit/state";
import { ROUTE_ANY, routeHref } from "../../lib/route";
import { prefixSelector, whoHref } from "../access/external";
import { WhoLink } from "../access/rule-links";
import { RouteAddDialog, RouteApproveDialog } from "../route";
import { mayManageNetworks } from "../user/model";
import type { Hop } from "./hops";
import type { Path } from "./path";
import type { Paths } from "./paths";

interface ListProps {
  user: User;
  tenant: Tenant;
  paths: Paths;
}

export function PathList({ user, tenant, paths: { ingress, egress } }: ListProps) {
  const mayWrite = mayManageNetworks(user);
  const add = () => dialogOpen((close) => <RouteAddDialog {...{ user, tenant }} onClose={close} />);
  return (
    <>
      {ingress.length > 0 && (
        <Section title="Gateway" flush>
          <ul>
            {ingress.map((path) => (
              <PathLine key={path.key} {...{ path, mayWrite }} tenant={tenant.slug} />
            ))}
          </ul>
        </Section>
      )}
      <Section title="Routes" total={egress.length} add={mayWrite && { label: "New route", onClick: add }} flush>
        <ul>
          {egress.map((path) => (
            <PathLine key={path.key} {...{ path, mayWrite }} tenant={tenant.slug} />
          ))}
          {egress.length === 0 && (
            <li className="px-4 py-2.5 text-muted">
              No routes. Add one to reach a subnet through a subnet router, or the internet through an exit node.
            </li>
          )}
        </ul>
      </Section>
    </>
  );
}

interface LineProps {
  tenant: string;
  path: Path;
  mayWrite: boolean;
}

function PathLine({ tenant, path, mayWrite }: LineProps) {
  const { name, target, tone, text, remedy, hops, offer, route } = path;
  return (
    <li className="grid items-start gap-x-4 gap-y-0.5 border-b border-line/60 px-4 py-2.5 @min-[50rem]:grid-cols-[minmax(0,15rem)_minmax(0,2fr)_minmax(0,1fr)_5.5rem]">
      <span className="flex min-w-0 items-start gap-2.5">
        <StateMark tone={tone} className="mt-0.75" />
        <span className="min-w-0 wrap-anywhere">
          {name && <bdi className="font-medium">{name} </bdi>}
          <span className="mono text-muted">{target}</span>
        </span>
      </span>
      <span className={`min-w-0 @max-[50rem]:pl-6 ${tone === "ok" ? "" : `font-medium ${TONE_TEXT[tone]}`}`}>
        {text}.{remedy && <bdi className="block text-left text-xs font-normal text-muted">{remedy}.</bdi>}
      </span>
      <ul className="text-muted @max-[50rem]:pl-6">
        {hops.map((hop) => (
          <HopLine key={hop.nodeId ?? hop.name} {...{ hop, tenant }} />
        ))}
      </ul>
      {offer && mayWrite ? (
        <Button
          variant="solid"
          className="justify-self-end @max-[50rem]:ml-6 @max-[50rem]:justify-self-start"
          onClick={() => dialogOpen((close) => <RouteApproveDialog route={offer} onClose={close} />)}
        >
          Approve
        </Button>
      ) : route && !offer ? (
        <span className="flex justify-end @max-[50rem]:ml-6 @max-[50rem]:justify-start">
          <WhoLink href={whoHref(tenant, prefixSelector(target), route.cvlan)} name={target} />
        </span>
      ) : (
        <span className="@max-[50rem]:hidden" />
      )}
    </li>
  );
}

const HopLine = ({ hop: { name, nodeId, text }, tenant }: { hop: Hop; tenant: string }) => (
  <li>
    {nodeId ? (
      <a href={routeHref(tenant, ROUTE_ANY, nodeId)} className="font-medium text-accent hover:underline">
        {name}
      </a>
    ) : (
      name
    )}{" "}
    {text}
  </li>
);
