/** The consent to undo the edits that have stopped a plan. */
import { problemOf } from "../../api/problem";
import type { DriftEdit } from "../../gen/cvlan/v1/drift";
import { Checkbox } from "../../kit/field";
import { plural } from "../../lib/format";
import { changesFilled } from "./api";
import { DiffList } from "./diff";

/** Empty for any other error. */
export const editsOf = (error: unknown): DriftEdit[] => (error ? (problemOf(error).drift?.edits ?? []) : []);

/** The field `overwrite` of a request. */
export const overwriting = (edits: readonly DriftEdit[]) =>
  edits.length > 0 ? { overwrite: edits.map(({ event }) => event) } : {};

interface OverwriteProps {
  edits: readonly DriftEdit[];
  isAccepted: boolean;
  onChange: (isAccepted: boolean) => void;
}

export function OverwriteChoice({ edits, isAccepted, onChange }: OverwriteProps) {
  if (edits.length === 0) return null;
  return (
    <section aria-label="Edits that this undoes" className="grid min-w-0 gap-2 rounded-lg bg-warn-wash px-4 py-2.5">
      <h3 className="font-semibold">Edits that this undoes</h3>
      {edits.map((edit) => (
        <div key={edit.event} className="min-w-0">
          <p className="wrap-anywhere">
            Event {edit.event}
            {edit.author && ` by ${edit.author}`}
            {edit.reason && `, reason: ${edit.reason}`}
          </p>
          <DiffList changes={changesFilled(edit).changes} omitted={edit.omitted} />
        </div>
      ))}
      <Checkbox label={`Undo ${plural(edits.length, "edit")}`} checked={isAccepted} onChange={onChange} />
    </section>
  );
}
