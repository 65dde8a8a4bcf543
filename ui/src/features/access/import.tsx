/** Imports a Tailscale or Headscale policy. The controller converts and plans it, and applies exactly that plan. */
import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import * as api from "../../gen/api";
import type { DriftEdit } from "../../gen/cvlan/v1/drift";
import type { ChangePlan } from "../../gen/cvlan/v1/history";
import type { PolicyConversion, PolicyConversionNote } from "../../gen/cvlan/v1/policy_import";
import { Button } from "../../kit/button";
import { FormDialog } from "../../kit/dialog";
import { Checkbox, TextArea } from "../../kit/field";
import { FileField } from "../../kit/file";
import { dialogOpen } from "../../kit/open";
import { changeSend } from "../change/api";
import { editsOf, OverwriteChoice, overwriting } from "../change/overwrite";
import { Plan } from "../change/revert";
import { usePolicyRefresh } from "./api";
import { RollbackChoice, useRollback } from "./rollback";
import { Warnings } from "./warnings";

interface ImportProps {
  tenantId: string;
  showsUsers: boolean;
}

interface Review extends PolicyConversion {
  plan: ChangePlan;
  /** The plan overwrites these. */
  edits: DriftEdit[];
}

export const importOpen = (props: ImportProps) => dialogOpen((close) => <ImportDialog {...props} onClose={close} />);

function ImportDialog({ tenantId, showsUsers, onClose }: ImportProps & { onClose: () => void }) {
  const [text, setText] = useState("");
  const [users, setUsers] = useState(showsUsers);
  const [review, setReview] = useState<Review>();
  if (review) return <ReviewDialog {...{ tenantId, review, onClose }} onBack={() => setReview(undefined)} />;

  const preview = async () => {
    const conversion = await call(api.policyConvert, { tenant: tenantId }, { body: { text, users } });
    const review = async (edits: DriftEdit[]) => {
      const body = { settings: conversion.settings, ...overwriting(edits) };
      return { ...conversion, edits, plan: await changeSend(api.settingsPlan, tenantId, body, {}) };
    };
    const overwrite = (error: unknown) => (editsOf(error).length > 0 ? review(editsOf(error)) : Promise.reject(error));
    setReview(await review([]).catch(overwrite));
  };
  return (
    <FormDialog
      wide
      title="Import a policy"
      action="Preview"
      ready={text.trim() !== ""}
      onClose={onClose}
      onSubmit={preview}
    >
      <p>Converts the policy file of Tailscale or Headscale. Nothing changes until you accept the preview.</p>
      <FileField label="Open a file, or paste it below" remedy="Remove comments and unused entries." onRead={setText} />
      <TextArea label="Policy" hint="HuJSON or JSON, with acls or grants." rows={10} value={text} onChange={setText} />
      {showsUsers && (
        <Checkbox
          label="Convert users, their groups and tagOwners"
          hint="The users must exist in this tenant. Without this, each user becomes an empty group."
          checked={users}
          onChange={setUsers}
        />
      )}
    </FormDialog>
  );
}

interface ReviewProps {
  tenantId: string;
  review: Review;
  onBack: () => void;
  onClose: () => void;
}

function ReviewDialog({ tenantId, review: { settings, notes, warnings, plan, edits }, onBack, onClose }: ReviewProps) {
  const refresh = usePolicyRefresh(tenantId);
  const [keys] = useState(keysCreate);
  const [isChecked, setChecked] = useState(warnings.length === 0);
  const [mayOverwrite, setMayOverwrite] = useState(edits.length === 0);
  const rollback = useRollback(tenantId, plan.access);

  const apply = async (reason: string) => {
    const options = { keys, reason, confirmWithin: rollback.seconds };
    await changeSend(
      api.settingsApply,
      tenantId,
      { settings, plannedAt: plan.plannedAt, ...overwriting(edits) },
      options,
    );
    await refresh();
    onClose();
  };
  return (
    <FormDialog
      wide
      askReason
      title="Replace the policy?"
      action="Import"
      ready={isChecked && mayOverwrite && plan.changes.length > 0 && rollback.isDecided}
      onClose={onClose}
      onSubmit={apply}
    >
      <div className="flex flex-wrap items-center justify-between gap-2">
        <p>The import replaces all rules, SSH rules, services, subnets and tests.</p>
        <Button onClick={onBack}>Back to the file</Button>
      </div>
      <Warnings all={warnings} className="rounded-lg" />
      {warnings.length > 0 && (
        <Checkbox label="I have checked these users and groups" checked={isChecked} onChange={setChecked} />
      )}
      <OverwriteChoice edits={edits} isAccepted={mayOverwrite} onChange={setMayOverwrite} />
      <ConversionNotes notes={notes} />
      <Plan plan={plan} verb="Import" />
      <RollbackChoice {...rollback} />
    </FormDialog>
  );
}

function ConversionNotes({ notes }: { notes: readonly PolicyConversionNote[] }) {
  if (notes.length === 0) return null;
  return (
    <section aria-label="Differences from the file" className="min-w-0">
      <h3 className="label mb-1">Differences from the file</h3>
      <ul>
        {notes.map(({ line, text }) => (
          <li key={`${line} ${text}`} className="py-0.5 wrap-anywhere first-letter:uppercase">
            {line > 0 && <span className="text-muted">line {line}: </span>}
            {text}
          </li>
        ))}
      </ul>
    </section>
  );
}
