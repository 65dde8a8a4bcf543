/** The list items of a record and of a domain. */
import type { ReactNode } from "react";
import { detailShown } from "../../api/problem";
import type { Node, Tenant, User } from "../../api/types";
import type { DnsDomain, DnsName } from "../../gen/cvlan/v1/dns";
import { IconButton } from "../../kit/button";
import { dialogOpen } from "../../kit/open";
import { RowWarning, StateMark } from "../../kit/state";
import { ROUTE_ANY, routeHref } from "../../lib/route";
import { nodeCondition } from "../node/state";
import { mayRedirectDns } from "../user/model";
import { DomainEditDialog } from "./domain-dialogs";
import { DeleteDialog } from "./form";
import { mayChangeRecord, zoneOf } from "./model";
import { RecordEditDialog } from "./record-dialogs";
import { CertificateFacts } from "./zone/certificates";

const ROOT = ".";

interface LineProps {
  entry: DnsName | DnsDomain;
  warnings: readonly string[];
  /** False for a role that may not change the entry. */
  actions: false | { noun: string; edit: () => void; remove: () => void };
  /** The targets or servers. */
  children: ReactNode;
}

function Line({ entry: { name, cvlan, description }, warnings, actions, children }: LineProps) {
  const isInZone = name.endsWith(`.${zoneOf(cvlan)}`);
  const label = actions && `${actions.noun} ${name}${isInZone ? "" : ` in ${cvlan}`}`;
  return (
    <li className="flex min-h-8 items-start gap-1 py-1.5">
      <div className="grid min-w-0 flex-1 gap-x-6 gap-y-0.5 pt-0.75 wrap-anywhere not-phone:grid-cols-2">
        <p>
          {name === ROOT ? (
            <span className="font-medium">All domains</span>
          ) : (
            <span className="mono font-medium">{name}</span>
          )}
          {!isInZone && <span className="text-muted"> in {cvlan}</span>}
          {description && <bdi className="block text-left text-xs text-muted">{description}</bdi>}
        </p>
        <div className="flex flex-wrap content-start items-baseline gap-x-4 gap-y-0.5">
          {children}
          {warnings.map((warning) => (
            <RowWarning key={warning}>{warning}</RowWarning>
          ))}
        </div>
      </div>
      {actions ? (
        <>
          <IconButton icon="edit" label={`Edit ${label}`} onClick={actions.edit} />
          <IconButton icon="trash" label={`Delete ${label}`} onClick={actions.remove} />
        </>
      ) : (
        // Keeps the columns aligned with those of items that have buttons.
        <span className="w-14 shrink-0 phone:hidden" />
      )}
    </li>
  );
}

const Addresses = ({ all }: { all: readonly string[] }) =>
  all.map((address) => (
    <span key={address} className="mono">
      {address}
    </span>
  ));

interface RecordProps {
  user: User;
  tenant: Tenant;
  record: DnsName;
  /** The loaded machines, by id. */
  machines: ReadonlyMap<string, Node>;
}

export function RecordLine({ user, tenant, record, machines }: RecordProps) {
  const edit = () => dialogOpen((close) => <RecordEditDialog record={record} onClose={close} />);
  const remove = () =>
    dialogOpen((close) => (
      <DeleteDialog collection="names" entry={record} onClose={close}>
        Machines in {record.cvlan} will stop resolving {record.name} to its targets.
        {record.certificates && " Its certificates stay valid until they expire."}
      </DeleteDialog>
    ));
  const warnings = record.state === "no_targets" ? ["No targets. This name does not resolve."] : [];
  if (record.warning) warnings.push(detailShown(record.warning));
  warnings.push(...(record.certificates?.warnings ?? []));
  return (
    <Line
      entry={record}
      warnings={warnings}
      actions={mayChangeRecord(user, record) && { noun: "record", edit, remove }}
    >
      {record.nodeIds.map((id, at) => {
        const machine = machines.get(id);
        const condition = machine && nodeCondition(machine);
        return (
          <span key={id} className="inline-flex items-center gap-1">
            <a
              href={routeHref(tenant.slug, ROUTE_ANY, id)}
              className="font-medium text-accent hover:underline touch:py-2.5"
            >
              {record.nodes[at]}
            </a>
            {condition && <StateMark tone={condition.tone} label={condition.text} />}
          </span>
        );
      })}
      <Addresses all={record.addresses} />
      {record.certificates && <CertificateFacts {...{ record, machines }} />}
    </Line>
  );
}

export function DomainLine({ user, domain }: { user: User; domain: DnsDomain }) {
  const edit = () => dialogOpen((close) => <DomainEditDialog domain={domain} onClose={close} />);
  const remove = () =>
    dialogOpen((close) => (
      <DeleteDialog collection="domains" entry={domain} onClose={close}>
        Machines in {domain.cvlan} will stop sending{" "}
        {domain.name === ROOT ? "their queries" : `queries for ${domain.name}`} to {domain.servers.join(", ")}.
      </DeleteDialog>
    ));
  const actions = mayRedirectDns(user) && { noun: "domain", edit, remove };
  return (
    <Line entry={domain} warnings={domain.warnings.map(detailShown)} actions={actions}>
      <Addresses all={domain.servers} />
    </Line>
  );
}
