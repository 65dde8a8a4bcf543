import { type FormEvent, type ReactNode, useEffect, useId, useRef, useState } from "react";
import { useSession } from "../api/session";
import { Button, IconButton } from "./button";
import { Field } from "./field";
import { useHold } from "./hold";
import { ProblemBox } from "./problem";

/** In characters. The log retains the reason permanently. */
export const REASON_MAX = 200;

interface DialogProps {
  title: string;
  onClose: () => void;
  wide?: boolean;
  /** The dialog is waiting for a response, and cannot be closed. */
  busy?: boolean;
  /**
   * The dialog has the only copy of a secret. It outlives the session, and only "Done" closes it without confirmation.
   */
  once?: boolean;
  children: ReactNode;
}

/** The native modal dialog traps the focus and closes on Escape. */
export function Dialog({ title, onClose, wide = false, busy = false, once = false, children }: DialogProps) {
  const element = useRef<HTMLDialogElement>(null);
  const titleId = useId();
  useEffect(() => {
    const dialog = element.current;
    dialog?.showModal();
    // Focus the first input or checked option, where Enter submits. Otherwise focus the harmless button.
    const find = (selector: string) => dialog?.querySelector<HTMLElement>(selector);
    const first = find("input:not([type=radio]:not(:checked))") ?? find("select, footer button");
    (once ? dialog : first)?.focus({ preventScroll: true });
    return () => dialog?.close();
  }, [once]);
  useHold(once || busy);
  const [isAsking, setAsking] = useState(false);
  const dismiss = () => {
    if (once) setAsking(true);
    else if (!busy) onClose();
  };
  const keep = () => {
    setAsking(false);
    element.current?.focus({ preventScroll: true });
  };
  return (
    <dialog
      ref={element}
      tabIndex={-1}
      aria-labelledby={titleId}
      // After several presses of Escape a browser closes the dialog even if that was prevented.
      onClose={({ currentTarget }) => {
        if (currentTarget.open) return;
        if (once || busy) currentTarget.showModal();
        dismiss();
      }}
      onCancel={(event) => {
        if (once || busy) event.preventDefault();
        dismiss();
      }}
      // The second click of a double click on the form's button may land on "Done".
      onClickCapture={(event) => {
        if (once && event.detail > 1) event.stopPropagation();
      }}
      className={`m-auto outline-none max-h-[92dvh] w-[calc(100%-2rem)] rounded-xl border bg-panel p-0 text-text shadow-2xl ${wide ? "max-w-2xl" : "max-w-md"}`}
    >
      <header className="flex items-center justify-between border-b py-2.5 pr-2.5 pl-5">
        <h2 id={titleId} className="heading">
          {title}
        </h2>
        <IconButton icon="close" label="Close" onClick={dismiss} disabled={busy} />
      </header>
      {once && <SessionEnded />}
      {once && isAsking && <DiscardQuestion onKeep={keep} onDiscard={onClose} />}
      {children}
    </dialog>
  );
}

function SessionEnded() {
  if (useSession().state === "in") return null;
  return (
    <p role="status" className="border-b bg-wash px-5 py-2.5">
      Your session has ended. Save the secret below, then close this dialog to log in again.
    </p>
  );
}

/** The focus is on the button that keeps the secret, so no sequence of Escape and Enter discards it. */
function DiscardQuestion({ onKeep, onDiscard }: { onKeep: () => void; onDiscard: () => void }) {
  const id = useId();
  return (
    <div
      role="alertdialog"
      aria-labelledby={id}
      aria-describedby={`${id}-effect`}
      className="sticky top-0 z-10 flex flex-wrap items-center gap-x-4 gap-y-2 border-b bg-bad-wash px-5 py-3"
    >
      <div className="min-w-0 flex-1 basis-56">
        <p id={id} className="font-semibold">
          Have you saved the secret?
        </p>
        <p id={`${id}-effect`}>It cannot be shown again.</p>
      </div>
      <span className="flex gap-2">
        <Button onClick={onDiscard}>Close anyway</Button>
        <Button variant="solid" autoFocus onClick={onKeep}>
          Keep open
        </Button>
      </span>
    </div>
  );
}

interface FormDialogProps extends DialogProps {
  action: string;
  /** For an action that itself cancels something. */
  dismissLabel?: string;
  danger?: boolean;
  ready?: boolean;
  /** Asks for a reason, which the log keeps. */
  askReason?: boolean;
  /** Why the controller would reject the action. If set, it replaces the form. */
  refusal?: ReactNode;
  /** If it throws, the dialog stays open and shows the problem. After "retry" it accepts another submission. */
  onSubmit: (reason: string) => Promise<unknown>;
}

export function FormDialog(props: FormDialogProps) {
  const { action, danger = false, ready = true, askReason = false, refusal, onSubmit, children, ...rest } = props;
  const [reason, setReason] = useState("");
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<unknown>();
  const form = useRef<HTMLFormElement>(null);
  // The problem is at the end of a form that may be taller than the window.
  useEffect(() => {
    if (error) form.current?.scrollIntoView({ block: "end" });
  }, [error]);
  const submit = async (event: FormEvent) => {
    event.preventDefault();
    if (busy || !ready) return;
    setBusy(true);
    setError(undefined);
    try {
      if ((await onSubmit(reason.trim())) === "retry") setBusy(false);
    } catch (problem) {
      setError(problem);
      setBusy(false);
    }
  };
  if (refusal && !busy) {
    return (
      // The key remounts the dialog, so that its button gets the focus.
      <Dialog key="refusal" {...rest}>
        <div role="status" className="px-5 py-4">
          {refusal}
        </div>
        <DialogDone label="Close" onClose={rest.onClose} />
      </Dialog>
    );
  }
  return (
    <Dialog {...rest} busy={busy}>
      <form ref={form} onSubmit={submit} noValidate>
        <div className="grid gap-4 px-5 py-4">
          {children}
          {askReason && (
            <Field
              label="Reason"
              dir="auto"
              value={reason}
              onChange={setReason}
              maxLength={REASON_MAX}
              placeholder="Optional. Recorded with the event."
            />
          )}
          <ProblemBox error={error} />
        </div>
        {/* Stays visible if the form is taller than the window. */}
        <footer className="sticky bottom-0 flex justify-end gap-2 border-t bg-ground px-5 py-3">
          <Button onClick={rest.onClose} disabled={busy}>
            {props.dismissLabel ?? "Cancel"}
          </Button>
          {/* A disabled button would lose the focus. */}
          <Button type="submit" variant={danger ? "danger" : "solid"} aria-disabled={busy} disabled={!busy && !ready}>
            {busy ? "Please wait…" : action}
          </Button>
        </footer>
      </form>
    </Dialog>
  );
}

export function DialogDone({ label = "Done", onClose }: { label?: string; onClose: () => void }) {
  return (
    <footer className="sticky bottom-0 flex justify-end border-t bg-ground px-5 py-3">
      <Button variant="solid" onClick={onClose}>
        {label}
      </Button>
    </footer>
  );
}

interface SecretLostProps {
  title: string;
  what?: "token" | "key";
  /** How to delete it. */
  todo: string;
  onClose: () => void;
}

/** A token or a key was created, but the response with its secret was lost. */
export function SecretLost({ title, what = "token", todo, onClose }: SecretLostProps) {
  return (
    <Dialog title={title} onClose={onClose}>
      <p role="alert" className="px-5 py-4">
        The {what} was created, but the response was lost and the secret cannot be shown again. {todo}, then create a
        new {what}.
      </p>
      <DialogDone onClose={onClose} />
    </Dialog>
  );
}
