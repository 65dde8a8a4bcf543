/** Adds and edits a custom DNS record. */
import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import type { Cvlan, User } from "../../api/types";
import * as api from "../../gen/api";
import type { DnsName } from "../../gen/cvlan/v1/dns";
import { FormDialog } from "../../kit/dialog";
import { useDraft } from "../../kit/draft";
import { Field } from "../../kit/field";
import { Picker } from "../../kit/picker";
import { words } from "../../lib/format";
import { nodeHint, nodesFind } from "../node/api";
import { mayRedirectDns } from "../user/model";
import { DescriptionField, type ErrorAt, NetworkSelect, useSave } from "./form";
import { zoneOf } from "./model";
import { useGrantNotice } from "./zone/certificates";

/** Maximum number of suggested machines. */
const SUGGESTIONS_MAX = 50;

/** `machines` has their names, separated by spaces. */
type RecordDraft = Readonly<Record<"machines" | "addresses" | "description", string>>;

const LABELS: RecordDraft = { machines: "Machines", addresses: "IP addresses", description: "Description" };

const recordDraft = ({ nodes, addresses, description }: DnsName): RecordDraft => ({
  machines: nodes.join(" "),
  addresses: addresses.join(" "),
  description,
});

const recordTidy = ({ machines, addresses, description }: RecordDraft): RecordDraft => ({
  machines,
  addresses: words(addresses).join(" "),
  description: description.trim(),
});

/** The ids of the machines that the form has shown, by name. Another machine may take a name while the form is open. */
type MachineIds = Map<string, string>;

const targetsOf = ({ machines, addresses }: RecordDraft, ids: MachineIds) => [
  ...words(machines).map((name) => ids.get(name) ?? name),
  ...words(addresses),
];

interface FieldsProps {
  tenantId: string;
  cvlanId: string;
  ids: MachineIds;
  draft: RecordDraft;
  set: (key: keyof RecordDraft) => (value: string) => void;
  errorAt: ErrorAt;
}

function RecordFields({ tenantId, cvlanId, ids, draft, set, errorAt }: FieldsProps) {
  const find = async (text: string, signal: AbortSignal) => {
    const nodes = await nodesFind(tenantId, text, SUGGESTIONS_MAX, signal, cvlanId);
    for (const { id, name } of nodes) if (!ids.has(name)) ids.set(name, id);
    return nodes.map((node) => ({ id: node.name, name: node.name, more: nodeHint(node) }));
  };
  return (
    <>
      <Picker
        label={LABELS.machines}
        placeholder="Find a machine"
        chosen={words(draft.machines).map((name) => ({ id: name, name }))}
        onChange={(chosen) => set("machines")(chosen.map(({ name }) => name).join(" "))}
        find={find}
      />
      <Field
        label={LABELS.addresses}
        className="mono"
        value={draft.addresses}
        onChange={set("addresses")}
        placeholder="192.168.1.40"
        hint="For hosts behind a subnet router. Separate addresses with spaces."
        error={errorAt("to")}
      />
      <DescriptionField value={draft.description} onChange={set("description")} errorAt={errorAt} />
    </>
  );
}

interface AddProps {
  user: User;
  tenantId: string;
  cvlans: readonly Cvlan[];
  onClose: () => void;
}

export function RecordAddDialog({ user, tenantId, cvlans, onClose }: AddProps) {
  const [{ cvlanId, ids }, setNetwork] = useState({ cvlanId: cvlans[0]?.id ?? "", ids: new Map() as MachineIds });
  const [name, setName] = useState("");
  const [draft, setDraft] = useState<RecordDraft>({ machines: "", addresses: "", description: "" });
  const [keys] = useState(keysCreate);
  const { save, errorAt } = useSave("names", tenantId, ["name", "to", "description"], onClose);
  const set = (key: keyof RecordDraft) => (value: string) => setDraft((before) => ({ ...before, [key]: value }));
  const zone = zoneOf(cvlans.find(({ id }) => id === cvlanId)?.name ?? "");
  const to = targetsOf(draft, ids);
  const body = { cvlan: cvlanId, name: name.trim(), to, description: draft.description.trim() };
  const grant = useGrantNotice(tenantId, name);
  const outside = mayRedirectDns(user) ? " A full name such as wiki.example.com overrides public DNS." : "";
  return (
    <FormDialog
      title="New DNS record"
      action="Add record"
      ready={body.name !== "" && to.length > 0 && grant.isKnown}
      onClose={onClose}
      onSubmit={() => save(() => call(api.nameCreate, { tenant: tenantId }, { body, keys }))}
    >
      <NetworkSelect
        cvlans={cvlans}
        value={cvlanId}
        onChange={(id) => {
          setNetwork({ cvlanId: id, ids: new Map() });
          set("machines")("");
        }}
      />
      <Field
        label="Name"
        className="mono"
        value={name}
        onChange={(value) => setName(value.toLowerCase())}
        placeholder="wiki"
        hint={`wiki becomes wiki.${zone}, and *.apps is a wildcard.${outside}`}
        error={errorAt("name")}
        required
      />
      {grant.notice}
      <RecordFields key={cvlanId} {...{ tenantId, cvlanId, ids, draft, set, errorAt }} />
    </FormDialog>
  );
}

export function RecordEditDialog({ record, onClose }: { record: DnsName; onClose: () => void }) {
  const { tenantId, cvlanId, nodes, nodeIds } = record;
  const [ids] = useState<MachineIds>(() => new Map(nodes.map((name, at) => [name, nodeIds[at] ?? name])));
  const { save, errorAt } = useSave("names", tenantId, ["to", "description"], onClose);
  const grant = useGrantNotice(tenantId, record.name);
  const params = { tenant: record.tenantId, name: record.id };
  const { draft, set, submit } = useDraft(record, record.name, LABELS, {
    draftOf: recordDraft,
    tidy: recordTidy,
    read: () => call(api.nameGet, params),
    save: async (base, typed) => {
      const before = recordDraft(base);
      const hasSameTargets = before.machines === typed.machines && before.addresses === typed.addresses;
      const body = { to: hasSameTargets ? [] : targetsOf(typed, ids), description: typed.description };
      await call(api.nameUpdate, params, { body, ifMatch: base.revision });
    },
  });
  return (
    <FormDialog
      title="Edit DNS record"
      action="Save"
      ready={(targetsOf(draft, ids).length > 0 || record.state === "no_targets") && grant.isKnown}
      onClose={onClose}
      onSubmit={() => save(submit)}
    >
      <p className="mono font-medium wrap-anywhere">{record.name}</p>
      {grant.notice}
      <RecordFields {...{ tenantId, cvlanId, ids, draft, set, errorAt }} />
    </FormDialog>
  );
}
