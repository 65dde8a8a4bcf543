/** Shows settings before and after. Signs, arrows and strike-through repeat what the colours say. */
import { Fragment } from "react";
import type { ChangeNote, FieldChange, ResourceChange } from "../../gen/cvlan/v1/change";
import { Icon } from "../../kit/icon";
import { count } from "../../lib/format";
import { fieldsShown, fieldWord, kindWord, resourceName, resourceTitle } from "./model";

/** Maximum number of shown values of one field. */
const VALUES_MAX = 12;

const ACTIONS = {
  create: { icon: "plus", tone: "text-ok", word: "added" },
  update: { icon: "tilde", tone: "text-accent", word: "changed" },
  delete: { icon: "minus", tone: "text-bad", word: "deleted" },
} as const;

const REMOVED = "rounded bg-bad-wash px-1 text-bad box-decoration-clone";
const ADDED = "rounded bg-ok-wash px-1 text-ok no-underline box-decoration-clone";

function Values({ all }: { all: readonly string[] }) {
  return (
    <>
      {all.slice(0, VALUES_MAX).map((value, at) => (
        // biome-ignore lint/suspicious/noArrayIndexKey: values may repeat, and keep their order
        <span key={at}>
          {at > 0 && ", "}
          <bdi>{value}</bdi>
        </span>
      ))}
      {all.length > VALUES_MAX && ` and ${count(all.length - VALUES_MAX)} more`}
    </>
  );
}

function FieldDiff({ field: { before, after, isSet } }: { field: FieldChange }) {
  const none = !isSet && <span className="text-muted">none</span>;
  return (
    <>
      {before.length > 0 ? (
        <del className={`${REMOVED} ${isSet ? "no-underline" : "decoration-bad/50"}`}>
          {isSet && "− "}
          <Values all={before} />
        </del>
      ) : (
        none
      )}
      {isSet ? " " : <span className="text-muted"> → </span>}
      {after.length > 0 ? (
        <ins className={ADDED}>
          {isSet && "+ "}
          <Values all={after} />
        </ins>
      ) : (
        none
      )}
    </>
  );
}

export function ResourceDiff({ change }: { change: ResourceChange }) {
  const { icon, tone, word } = ACTIONS[change.action as keyof typeof ACTIONS] ?? ACTIONS.update;
  return (
    <div className="relative min-w-0 py-px pl-6 wrap-anywhere">
      <Icon name={icon} className={`absolute top-0.75 left-0 ${tone}`} />
      <span className="mr-2">
        <span className="sr-only">{word} </span>
        <span className="text-muted">{kindWord(change.kind)}</span>{" "}
        <bdi className="font-medium">{resourceName(change)}</bdi>
      </span>
      {fieldsShown(change).map((field) => (
        <Fragment key={field.field}>
          {" "}
          <span className="mr-2 inline-block max-w-full align-top">
            <span className="text-muted">{fieldWord(field.field)}</span>{" "}
            {change.action === "update" ? (
              <FieldDiff field={field} />
            ) : (
              <Values all={[...field.before, ...field.after]} />
            )}
          </span>
        </Fragment>
      ))}
    </div>
  );
}

interface DiffListProps {
  changes: readonly ResourceChange[];
  /** Maximum number of shown resources. */
  most?: number;
  /** The number of further resources that the controller left out. */
  omitted?: number;
}

export function DiffList({ changes, most = changes.length, omitted = 0 }: DiffListProps) {
  const hidden = Math.max(0, changes.length - most) + omitted;
  return (
    <div>
      {changes.slice(0, most).map((change) => (
        <ResourceDiff key={`${change.kind} ${change.id}`} change={change} />
      ))}
      {hidden > 0 && <p className="pl-6 text-muted">And {count(hidden)} more.</p>}
    </div>
  );
}

/** Maximum number of shown notes. */
const NOTES_MAX = 50;

export function Notes({ title, notes }: { title: string; notes: readonly ChangeNote[] }) {
  if (notes.length === 0) return null;
  return (
    <section aria-label={title} className="rounded-lg bg-warn-wash px-4 py-2.5">
      <h3 className="label text-warn">{title}</h3>
      <ul>
        {notes.slice(0, NOTES_MAX).map((note) => (
          <li key={`${note.kind} ${note.id} ${note.field} ${note.detail}`} className="py-0.5 wrap-anywhere">
            <bdi className="font-medium">{resourceTitle({ kind: note.kind, name: note.name ?? "" })}</bdi>
            {note.field && !startsWithField(note.detail, note.field) && `, ${fieldWord(note.field)}`}: {note.detail}
          </li>
        ))}
      </ul>
      {notes.length > NOTES_MAX && <p>And {count(notes.length - NOTES_MAX)} more.</p>}
    </section>
  );
}

function startsWithField(detail: string, field: string): boolean {
  return detail.startsWith(`${field} `) || detail.startsWith(`the field \`${field}\``);
}
