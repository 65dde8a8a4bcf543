/** Sets, changes and removes a tenant's public zone. */
import { useMemo } from "react";
import { call } from "../../../api/call";
import type { Tenant } from "../../../api/types";
import * as api from "../../../gen/api";
import type { DnsName } from "../../../gen/cvlan/v1/dns";
import type { Zone, ZoneSetRequest } from "../../../gen/cvlan/v1/zone";
import { TextBlock } from "../../../kit/copy";
import { FormDialog } from "../../../kit/dialog";
import { useDraft } from "../../../kit/draft";
import { Field } from "../../../kit/field";
import { ProblemBox } from "../../../kit/problem";
import { naturalCompare, plural, words } from "../../../lib/format";
import { useNodes } from "../../node/api";
import { useSave } from "../form";
import { useRecords } from "../model";
import { certificateName, entitledNodes, hostTidy, nsRecords, zoneRead } from "./model";

interface Props<Current> {
  tenant: Tenant;
  zone: Current;
  onClose: () => void;
}

type ZoneDraft = Readonly<Record<"name" | "nameServers", string>>;

const LABELS: ZoneDraft = { name: "Zone", nameServers: "Name servers" };

const requestOf = ({ name, nameServers }: ZoneDraft) => ({
  name: hostTidy(name),
  nameServers: [...new Set(words(nameServers).map(hostTidy))].sort(),
});

const draftOf = ({ name, nameServers }: ZoneSetRequest): ZoneDraft => ({ name, nameServers: nameServers.join(" ") });

export function ZoneSetDialog({ tenant: { id: tenant, revision }, zone, onClose }: Props<Zone | undefined>) {
  const { draft, set, submit } = useDraft<Zone, ZoneDraft>(zone ?? { ...api.ZONE, revision }, "the zone", LABELS, {
    draftOf,
    tidy: (typed) => draftOf(requestOf(typed)),
    read: () => zoneRead(tenant),
    save: async (base, typed) => {
      await call(api.zoneSet, { tenant }, { body: requestOf(typed), ifMatch: base.revision });
    },
  });
  const { save, errorAt } = useSave("zone", tenant, ["name", "nameServers"], onClose);
  const { data, error, refetch } = useRecords(tenant);
  const body = requestOf(draft);
  const isFilled = body.name !== "" && body.nameServers.length > 0;
  return (
    <FormDialog
      title={zone ? "Edit public zone" : "Set a public zone"}
      action="Save"
      wide
      ready={isFilled && data !== undefined}
      onClose={onClose}
      onSubmit={() => save(submit)}
    >
      <Field
        label={LABELS.name}
        className="mono"
        value={draft.name}
        onChange={set("name")}
        placeholder="vpn.example.net"
        hint="A subdomain of your own domain that serves no other purpose."
        error={errorAt("name")}
        required
      />
      <Field
        label={LABELS.nameServers}
        className="mono"
        value={draft.nameServers}
        onChange={set("nameServers")}
        placeholder="ctl.example.net"
        hint="Public host names of controllers, separated by spaces. Each needs CVLAN_DNS_LISTEN and an open port 53."
        error={errorAt("nameServers")}
        required
      />
      <ProblemBox error={error} onRetry={() => void refetch()} />
      {data && body.name && <Entitlements tenant={tenant} zone={body.name} records={data.items} />}
      {isFilled && (
        <div className="grid gap-1">
          <p className="font-medium">Add these records at your DNS provider</p>
          <TextBlock text={nsRecords(body).join("\n")} label="Copy the NS records" />
        </div>
      )}
    </FormDialog>
  );
}

/** What saving `zone` would do to the existing records. */
function Entitlements({ tenant, zone, records }: { tenant: string; zone: string; records: readonly DnsName[] }) {
  const nodes = useNodes(tenant).data?.items;
  const machines = useMemo(() => new Map(nodes?.map((node) => [node.id, node])), [nodes]);
  const entitled = records
    .filter((record) => certificateName(record.name, zone) && entitledNodes(record, machines).length > 0)
    .toSorted((a, b) => naturalCompare(a.name, b.name));
  const lost = records.filter(
    ({ name, certificates }) => certificates?.nodes?.length && !certificateName(name, zone),
  ).length;
  return (
    <section aria-label="Effect on existing records" className="grid gap-1 rounded-lg bg-warn-wash px-4 py-2.5">
      {lost > 0 && <p>The certificates of {plural(lost, "record")} outside this zone can no longer be renewed.</p>}
      <p>
        {entitled.length === 0
          ? "No existing record entitles a machine to certificates in this zone."
          : `The zone entitles the machines of ${plural(entitled.length, "record")} to certificates, which make the names public:`}
      </p>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard scrolls a long list */}
      <ul tabIndex={0} className="max-h-40 overflow-auto wrap-anywhere empty:hidden">
        {entitled.map((record) => (
          <li key={record.id}>
            <span className="mono font-medium">{record.name}</span>: {entitledNodes(record, machines).join(", ")}
          </li>
        ))}
      </ul>
    </section>
  );
}

export function ZoneRemoveDialog({ tenant: { id: tenant, revision }, zone, onClose }: Props<Zone>) {
  const { save } = useSave("zone", tenant, [], onClose);
  return (
    <FormDialog
      title="Remove the public zone?"
      action="Remove zone"
      danger
      askReason
      onClose={onClose}
      onSubmit={(reason) => save(() => call(api.zoneDelete, { tenant }, { reason, ifMatch: revision }))}
    >
      <p className="wrap-anywhere">
        The records in {zone.name} stay. Their certificates work until they expire, and cannot be renewed. Afterwards,
        delete the zone's NS records at your DNS provider.
      </p>
    </FormDialog>
  );
}
