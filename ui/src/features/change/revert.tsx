/** The revert dialog shows the controller's dry run, and applies exactly that plan. */
import { keepPreviousData, useQuery, useQueryClient } from "@tanstack/react-query";
import { type ReactNode, useState } from "react";
import { problemOf } from "../../api/problem";
import { keysCreate } from "../../api/session";
import type { Wire } from "../../api/types";
import * as api from "../../gen/api";
import type { ChangeNote } from "../../gen/cvlan/v1/change";
import type { DriftEdit } from "../../gen/cvlan/v1/drift";
import type { ChangePlan, RevertRequest } from "../../gen/cvlan/v1/history";
import { Dialog, DialogDone, FormDialog } from "../../kit/dialog";
import { dialogOpen } from "../../kit/open";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { plural } from "../../lib/format";
import { Checkbox, Preview } from "../access/preview";
import { RollbackChoice, useRollback } from "../access/rollback";
import { changeSend } from "./api";
import { DiffList, Notes } from "./diff";
import { notesSplit } from "./model";
import { editsOf, OverwriteChoice, overwriting } from "./overwrite";

/** Maximum number of shown changes of a plan. */
const CHANGES_MAX = 200;

interface RevertProps {
  tenantId: string;
  title: string;
  verb: "Revert" | "Restore";
  request: Wire<RevertRequest>;
  /** Describes the change that is reverted. */
  subject?: ReactNode;
}

export const revertOpen = (props: RevertProps) => dialogOpen((close) => <RevertDialog {...props} onClose={close} />);

function RevertDialog({ tenantId, title, verb, request, subject, onClose }: RevertProps & { onClose: () => void }) {
  const client = useQueryClient();
  const [keys] = useState(keysCreate);
  const [force, setForce] = useState(false);
  const [prune, setPrune] = useState(request.prune ?? false);
  const [isReplanned, setReplanned] = useState(false);
  const [applied, setApplied] = useState<ChangePlan>();
  const [undone, setUndone] = useState<ChangeNote[]>([]);
  const [overwritten, setOverwritten] = useState<DriftEdit[]>([]);
  const undoRevocations = undone.map((note) => note.id);
  const body = {
    ...request,
    force,
    prune,
    ...overwriting(overwritten),
    ...(undone.length > 0 && { undoRevocations }),
  };
  const dryRun = useQuery({
    queryKey: ["revert-plan", tenantId, body],
    queryFn: ({ signal }) => changeSend(api.changeRevert, tenantId, { ...body, dryRun: true }, { signal }),
    placeholderData: keepPreviousData,
    gcTime: 0,
  });
  const plan = dryRun.error ? undefined : dryRun.data;
  const stopping = editsOf(dryRun.error);
  const edits = [...overwritten, ...stopping];
  const rollback = useRollback(tenantId, plan?.access, false);
  const hasNote = (code: string) => plan?.notes.some((note) => note.code === code);

  const submit = async (reason: string) => {
    setReplanned(false);
    try {
      const options = { keys, reason, confirmWithin: rollback.seconds };
      const done = await changeSend(api.changeRevert, tenantId, { ...body, plannedAt: plan?.plannedAt ?? "" }, options);
      for (const noun of ["diff", "pending-changes"]) void client.invalidateQueries({ queryKey: [noun, tenantId] });
      if (notesSplit(done.notes).caveats.length > 0) setApplied(done);
      else onClose();
    } catch (error) {
      if (problemOf(error).code !== "change_conflict") throw error;
      await dryRun.refetch();
      setReplanned(true);
      return "retry";
    }
  };

  if (applied) {
    return (
      <Dialog wide title={`${plural(applied.changes.length, "change")} applied`} onClose={onClose}>
        <div className="px-5 py-4">
          <Notes title="Needs attention" notes={notesSplit(applied.notes).caveats} />
        </div>
        <DialogDone onClose={onClose} />
      </Dialog>
    );
  }
  const isReady = !dryRun.isFetching && Boolean(plan?.changes.length) && rollback.isDecided;
  return (
    <FormDialog wide askReason {...{ title, onClose }} action={verb} ready={isReady} onSubmit={submit}>
      {subject}
      {isReplanned && (
        <p role="alert" className="rounded-lg bg-warn-wash px-4 py-2.5">
          <strong className="font-semibold">The settings changed after the plan was made.</strong> Nothing was applied.
          Review the new plan below.
        </p>
      )}
      {stopping.length === 0 && <ProblemBox error={dryRun.error} onRetry={() => void dryRun.refetch()} />}
      <OverwriteChoice
        edits={edits}
        isAccepted={stopping.length === 0}
        onChange={(isAccepted) => setOverwritten(isAccepted ? edits : [])}
      />
      {plan ? <Plan {...{ plan, verb }} /> : !dryRun.error && <Skeleton rows={3} />}
      <div className="grid gap-1.5">
        {(force || hasNote("changed_since")) && (
          <Checkbox value={force} onChange={setForce}>
            Also overwrite what was changed again since
          </Checkbox>
        )}
        {request.to && !request.prune && (prune || hasNote("kept")) && (
          <Checkbox value={prune} onChange={setPrune}>
            Also delete what was added since, except enrolled machines
          </Checkbox>
        )}
        <RevocationChoices notes={plan?.notes ?? []} undone={undone} onChange={setUndone} />
        <RollbackChoice {...rollback} />
      </div>
    </FormDialog>
  );
}

interface RevocationProps {
  notes: ChangeNote[];
  /** One note for each chosen node or user. */
  undone: ChangeNote[];
  onChange: (undone: ChangeNote[]) => void;
}

function RevocationChoices({ notes, undone, onChange }: RevocationProps) {
  const kept = notes.filter((note) => note.code === "revocation_kept");
  const byNode = new Map([...kept, ...undone].map((note) => [note.id, note]));
  const sorted = [...byNode.values()].sort((a, b) => a.name.localeCompare(b.name) || a.id.localeCompare(b.id));
  return sorted.slice(0, CHANGES_MAX).map((note) => (
    <Checkbox
      key={note.id}
      value={undone.includes(note)}
      onChange={(isChosen) => onChange(isChosen ? [...undone, note] : undone.filter((it) => it !== note))}
    >
      Also undo the revocation of {note.name}
    </Checkbox>
  ));
}

export function Plan({ plan: { changes, notes, access }, verb }: { plan: ChangePlan; verb: string }) {
  const { leftOut, undone, certificates, caveats } = notesSplit(notes);
  return (
    <>
      <section aria-label="Planned changes" className="min-w-0">
        <h3 className="label mb-1">Planned changes</h3>
        <DiffList changes={changes} most={CHANGES_MAX} />
        {changes.length === 0 && (
          <p role="status">{leftOut.length > 0 ? "None." : "None. The settings already have these values."}</p>
        )}
      </section>
      <Notes title="Gives access back" notes={undone} />
      <Notes title="Certificates" notes={certificates} />
      <Notes title={verb === "Import" ? "Left out" : "Not restored"} notes={leftOut} />
      <Notes title="Needs attention" notes={caveats} />
      {access && changes.length > 0 && (
        <div className="overflow-hidden rounded-lg border">
          <Preview found={access} verb={verb.toLowerCase()} />
        </div>
      )}
    </>
  );
}
