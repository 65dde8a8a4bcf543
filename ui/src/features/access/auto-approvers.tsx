/** The policy's `autoApprovers`: the machines whose advertised routes need no approval. */
import { useState } from "react";
import type { PolicyAutoApprover } from "../../gen/cvlan/v1/policy";
import { IconButton } from "../../kit/button";
import { Section } from "../../kit/section";
import { WordsField, wordsAll } from "../../kit/words";
import { EditBox } from "./preview";
import { wordsStart } from "./rule-form";
import { DeleteBox, type ListProps } from "./rules";
import { Small } from "./small";

/** The tab has one open form, and the subnets use their bare names as keys. A new entry has no name. */
const formKey = (name = "") => `approvers:${name}`;

const actionOn = ({ open }: ListProps, key: string) => open?.what !== "new" && open?.key === key && open.what;

export function AutoApproverList(props: ListProps) {
  const { policy, mayWrite, onOpen } = props;
  const entries = policy.autoApprovers?.items ?? [];
  if (entries.length === 0 && !mayWrite) return null;

  const add = { label: "New approvers", onClick: () => onOpen({ what: "edit", key: formKey() }) };
  return (
    <Section title="Automatic approval" total={entries.length} add={mayWrite && add} flush>
      {actionOn(props, formKey()) && <ApproverForm {...props} />}
      <p className="border-b px-4 py-3 text-muted">
        A route is approved as soon as one of its approvers advertises it. Removing an approver leaves its routes.
      </p>
      <ul>
        {entries.map((entry) => (
          <ApproverLine key={entry.name} {...props} entry={entry} />
        ))}
      </ul>
    </Section>
  );
}

function ApproverLine(props: ListProps & { entry: PolicyAutoApprover }) {
  const { tenant, policy, mayWrite, onOpen, entry } = props;
  const key = formKey(entry.name);
  const what = actionOn(props, key);
  const name = `the approvers of ${entry.name}`;
  return (
    <li>
      <div className="flex min-h-10 items-center gap-3 border-b border-line/60 px-4 py-1 hover:bg-raised/60">
        <span className="min-w-0 flex-1 wrap-anywhere">
          <strong className="font-semibold">{entry.name}</strong> <span className="text-muted">advertised by</span>{" "}
          {entry.approvers.join(", ")}
        </span>
        {mayWrite && (
          <span className="flex shrink-0">
            <IconButton icon="edit" label={`Edit ${name}`} onClick={() => onOpen({ what: "edit", key })} />
            <IconButton icon="trash" label={`Delete ${name}`} onClick={() => onOpen({ what: "delete", key })} />
          </span>
        )}
      </div>
      {what === "edit" && <ApproverForm {...props} />}
      {what === "delete" && (
        <DeleteBox
          {...{ tenant, policy }}
          name="approvers"
          list="autoApprovers"
          before={entry}
          onClose={() => onOpen(undefined)}
        />
      )}
    </li>
  );
}

function ApproverForm({ tenant, policy, known, onOpen, entry }: ListProps & { entry?: PolicyAutoApprover }) {
  const [before] = useState(entry);
  const [name, setName] = useState(entry?.name ?? "");
  const [approvers, setApprovers] = useState(() => wordsStart(entry?.approvers ?? []));
  // The placeholder lets the controller validate the approvers.
  const after = { name: name.trim() || "192.0.2.0/32", approvers: wordsAll(approvers) };
  return (
    <EditBox
      tenantId={tenant.id}
      policy={policy}
      edit={{ list: "autoApprovers", before, after }}
      missing={!name.trim() || after.approvers.length === 0 ? "Enter a prefix or exit-node, and its approvers." : ""}
      action={entry ? "Save" : "Add approvers"}
      onClose={() => onOpen(undefined)}
    >
      {(fault) => (
        <div className="grid grid-cols-2 gap-3 phone:grid-cols-1">
          <Small
            label="Prefix"
            placeholder="192.168.0.0/16 or exit-node"
            value={name}
            onChange={setName}
            fault={fault("name")}
          />
          <WordsField
            label="Approvers"
            placeholder="tag:router, group:ops"
            value={approvers}
            onChange={setApprovers}
            known={known.selectors.filter((selector) => /^(tag|group|user|is|cvlan):/.test(selector))}
            fault={fault("approvers")}
          />
        </div>
      )}
    </EditBox>
  );
}
