/** Adds and edits a split DNS domain. */
import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import type { Cvlan } from "../../api/types";
import * as api from "../../gen/api";
import type { DnsDomain } from "../../gen/cvlan/v1/dns";
import { FormDialog } from "../../kit/dialog";
import { useDraft } from "../../kit/draft";
import { Field } from "../../kit/field";
import { words } from "../../lib/format";
import { DescriptionField, type ErrorAt, NetworkSelect, useSave } from "./form";

type DomainDraft = Readonly<Record<"servers" | "description", string>>;

const LABELS: DomainDraft = { servers: "DNS servers", description: "Description" };

const requestOf = ({ servers, description }: DomainDraft) => ({
  servers: words(servers),
  description: description.trim(),
});

const domainDraft = ({ servers, description }: Pick<DnsDomain, "servers" | "description">): DomainDraft => ({
  servers: servers.join(" "),
  description,
});

interface FieldsProps {
  draft: DomainDraft;
  set: (key: keyof DomainDraft) => (value: string) => void;
  errorAt: ErrorAt;
}

function DomainFields({ draft, set, errorAt }: FieldsProps) {
  return (
    <>
      <Field
        label={LABELS.servers}
        className="mono"
        value={draft.servers}
        onChange={set("servers")}
        placeholder="10.1.1.53 10.1.1.54"
        hint="IP addresses in order of preference, separated by spaces."
        error={errorAt("servers")}
        required
      />
      <DescriptionField value={draft.description} onChange={set("description")} errorAt={errorAt} />
    </>
  );
}

interface AddProps {
  tenantId: string;
  cvlans: readonly Cvlan[];
  onClose: () => void;
}

export function DomainAddDialog({ tenantId, cvlans, onClose }: AddProps) {
  const [cvlanId, setCvlanId] = useState(cvlans[0]?.id ?? "");
  const [name, setName] = useState("");
  const [draft, setDraft] = useState<DomainDraft>({ servers: "", description: "" });
  const [keys] = useState(keysCreate);
  const { save, errorAt } = useSave("domains", tenantId, ["name", "servers", "description"], onClose);
  const set = (key: keyof DomainDraft) => (value: string) => setDraft((before) => ({ ...before, [key]: value }));
  const body = { cvlan: cvlanId, name: name.trim(), ...requestOf(draft) };
  return (
    <FormDialog
      title="New split DNS domain"
      action="Add domain"
      ready={body.name !== "" && body.servers.length > 0}
      onClose={onClose}
      onSubmit={() => save(() => call(api.domainCreate, { tenant: tenantId }, { body, keys }))}
    >
      <NetworkSelect cvlans={cvlans} value={cvlanId} onChange={setCvlanId} />
      <Field
        label="Domain"
        className="mono"
        value={name}
        onChange={(value) => setName(value.toLowerCase())}
        placeholder="corp.example"
        hint="Includes its subdomains. A single dot stands for all domains."
        error={errorAt("name")}
        required
      />
      <DomainFields {...{ draft, set, errorAt }} />
    </FormDialog>
  );
}

export function DomainEditDialog({ domain, onClose }: { domain: DnsDomain; onClose: () => void }) {
  const { save, errorAt } = useSave("domains", domain.tenantId, ["servers", "description"], onClose);
  const params = { tenant: domain.tenantId, domain: domain.id };
  const { draft, set, submit } = useDraft(domain, domain.name, LABELS, {
    draftOf: domainDraft,
    tidy: (typed) => domainDraft(requestOf(typed)),
    read: () => call(api.domainGet, params),
    save: async (base, typed) => {
      await call(api.domainUpdate, params, { body: requestOf(typed), ifMatch: base.revision });
    },
  });
  return (
    <FormDialog
      title="Edit split DNS domain"
      action="Save"
      ready={words(draft.servers).length > 0}
      onClose={onClose}
      onSubmit={() => save(submit)}
    >
      <p className="mono font-medium wrap-anywhere">{domain.name}</p>
      <DomainFields {...{ draft, set, errorAt }} />
    </FormDialog>
  );
}
