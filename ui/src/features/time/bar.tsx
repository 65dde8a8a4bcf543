/** The time bar selects the moment that every page shows. It stays mounted while the page below it changes. */
import { type ComponentProps, useEffect, useRef, useState } from "react";
import type { Past } from "../../api/past";
import { problemOf } from "../../api/problem";
import { Icon } from "../../kit/icon";
import { useShortcut } from "../../lib/hooks";
import { useStore } from "../../lib/store";
import { sentenceText } from "../log/sentence";
import { neighboursRead, useHistogram, useNeighbours } from "./api";
import { localText, momentText, SPAN_DEFAULT_MS, SPANS, spanCovering, timeLabel } from "./model";
import { TimeSlider } from "./slider";
import { backToNow, differencesAreShown, momentGo } from "./state";

const CONTROL = "h-7 rounded-md border border-on-solid/60 bg-solid px-2 scheme-dark touch:h-10";

interface BarProps {
  /** The slug; empty if there is no tenant. */
  tenant: string;
  /** The URL's moment. */
  at: string;
  /** Undefined for the present, and for a moment that the controller has not accepted. */
  past: Past | undefined;
  isInvalid: boolean;
}

export function TimeBar({ tenant, at, past, isInvalid }: BarProps) {
  // The slider's time, until the page shows it.
  const [draft, setDraft] = useState<{ time: number | undefined }>();
  // biome-ignore lint/correctness/useExhaustiveDependencies: each outcome of a navigation ends the draft
  useEffect(() => setDraft(undefined), [past, isInvalid]);
  const shownTime = past && Date.parse(past.time);
  const time = draft ? draft.time : shownTime;
  const [chosenSpan, setSpan] = useState(SPAN_DEFAULT_MS);
  const ageMs = shownTime === undefined ? 0 : Date.now() - shownTime;
  const span = spanCovering(Math.max(chosenSpan, ageMs));
  const histogram = useHistogram(tenant, span);
  // A phone has no room for every control beside the page.
  const [showsOptions, setShowsOptions] = useState(false);
  const optional = showsOptions ? "" : "phone:hidden";
  const bar = useRef<HTMLElement>(null);
  useEffect(() => bar.current?.focus(), []);
  useShortcut("Escape", backToNow);
  const label = time === undefined ? (at && !draft ? (isInvalid ? "Unavailable" : "Loading…") : "Now") : undefined;
  return (
    <section
      ref={bar}
      tabIndex={-1}
      aria-label="Time bar"
      className="grid shrink-0 gap-1 bg-solid px-4 pt-2 pb-1 text-on-solid outline-none **:outline-on-solid phone:px-3"
      // Shortcuts do not act in inputs.
      onKeyDown={({ key, target }) => key === "Escape" && target instanceof HTMLInputElement && backToNow()}
    >
      <div className="flex flex-wrap items-center gap-x-3 phone:gap-x-1.5">
        <p
          role="status"
          className="num w-46 shrink-0 text-base font-semibold first-letter:uppercase phone:w-auto phone:flex-1"
        >
          {label ?? timeLabel(time ?? 0, Date.now())}
        </p>
        <BarButton
          aria-label="Time options"
          aria-expanded={showsOptions}
          className="border-transparent not-phone:hidden"
          onClick={() => setShowsOptions(!showsOptions)}
        >
          <Icon name="down" className={showsOptions ? "rotate-180" : ""} />
        </BarButton>
        <Neighbours {...{ tenant, past }} isReady={(past?.text ?? "") === at} />
        <BarButton
          aria-keyshortcuts="Escape"
          className="border-on-solid/60 px-2.5 not-phone:order-last"
          onClick={backToNow}
        >
          {at ? "Back to now" : "Close"}
          <kbd className="rounded border border-on-solid/60 px-1 font-sans text-2xs touch:hidden">Esc</kbd>
        </BarButton>
        {past && <DifferencesChoice className={optional} />}
      </div>
      <div className="flex items-center gap-x-4 gap-y-1 phone:flex-col phone:items-stretch">
        {histogram.data ? (
          <TimeSlider
            histogram={histogram.data}
            time={time}
            onMove={(moved) => setDraft({ time: moved })}
            onSettle={() => draft && momentGo(draft.time === undefined ? "" : momentText(draft.time), at !== "")}
          />
        ) : (
          <p className="flex h-14 min-w-0 flex-1 items-center">
            {histogram.error && problemOf(histogram.error).message}
          </p>
        )}
        <div className={`flex shrink-0 gap-2 phone:pb-1 ${optional}`}>
          <SpanSelect value={span} least={ageMs} onChange={setSpan} />
          <TimeInput time={shownTime} />
        </div>
      </div>
    </section>
  );
}

/** A span below `least` would not contain the moment. */
function SpanSelect({ value, least, onChange }: { value: number; least: number; onChange: (ms: number) => void }) {
  return (
    <select
      aria-label="Range of the histogram"
      className={`${CONTROL} min-w-0 phone:w-28`}
      value={value}
      onChange={({ target }) => onChange(Number(target.value))}
    >
      {SPANS.map(({ name, ms }) => (
        <option key={name} value={ms} disabled={ms < least}>
          {name}
        </option>
      ))}
    </select>
  );
}

function BarButton({ className = "", ...rest }: ComponentProps<"button">) {
  return (
    <button
      type="button"
      className={`inline-flex h-7 min-w-7 shrink-0 items-center justify-center gap-2 rounded-md border font-medium whitespace-nowrap hover:bg-ground/15 aria-disabled:opacity-50 touch:h-10 touch:min-w-10 ${className}`}
      {...rest}
    />
  );
}

/** Steps to the state before the previous change, or after the next one. */
function Neighbours({ tenant, past, isReady }: Pick<BarProps, "tenant" | "past"> & { isReady: boolean }) {
  const { data, error } = useNeighbours(tenant, past?.seq);
  const { previous, next, canGoBack } = (isReady && data) || {};
  const back = async () => {
    // The present may have newer changes than the last poll saw.
    const last = past ? previous : (await neighboursRead(tenant, undefined).catch(() => data))?.previous;
    if (last) momentGo(String(Number(last.firstSeq) - 1), past !== undefined);
  };
  const shown = past ? next : previous;
  const none = error ? problemOf(error).message : isReady && data && (past ? "No later change." : "No changes yet.");
  return (
    <div className="flex min-w-0 flex-1 items-center gap-0.5 phone:order-1 phone:basis-full">
      <BarButton
        aria-label="Previous change"
        title={previous && `Before: ${sentenceText(previous)}`}
        aria-disabled={!canGoBack}
        className="border-transparent"
        onClick={() => canGoBack && void back()}
      >
        <Icon name="chevron" className="rotate-180" />
      </BarButton>
      <BarButton
        aria-label="Next change"
        aria-disabled={!next}
        className="border-transparent"
        onClick={() => next && momentGo(next.lastSeq, true)}
      >
        <Icon name="chevron" />
      </BarButton>
      <p className="ml-1.5 w-0 flex-1 truncate" title={shown && sentenceText(shown)}>
        {shown ? (
          <>
            <b className="font-semibold">{past ? "Next:" : "Last change:"}</b> {sentenceText(shown)}
            {shown.reason && (
              <>
                {" "}
                “<bdi>{shown.reason}</bdi>”
              </>
            )}
          </>
        ) : (
          none
        )}
      </p>
    </div>
  );
}

function DifferencesChoice({ className }: { className: string }) {
  const isShown = useStore(differencesAreShown, (value) => value);
  return (
    <label className={`flex items-center gap-2 whitespace-nowrap touch:min-h-10 phone:order-2 ${className}`}>
      <input
        type="checkbox"
        className="size-4 accent-on-solid"
        checked={isShown}
        onChange={({ target }) => differencesAreShown.set(target.checked)}
      />
      Show what differs from now
    </label>
  );
}

/** A half-typed date is also a valid one, so only Enter or the button loads it. */
function TimeInput({ time }: { time: number | undefined }) {
  const [typed, setTyped] = useState<string>();
  // biome-ignore lint/correctness/useExhaustiveDependencies: another moment discards the typed text
  useEffect(() => setTyped(undefined), [time]);
  const value = typed ?? localText(time ?? Date.now());
  const parsed = Date.parse(value);
  return (
    <form
      noValidate
      className="flex min-w-0 gap-1 phone:flex-1"
      onSubmit={(event) => {
        event.preventDefault();
        if (!Number.isNaN(parsed)) momentGo(momentText(parsed));
      }}
    >
      <input
        type="datetime-local"
        step={1}
        max="9999-12-31T23:59:59"
        aria-label="Date and time"
        className={`${CONTROL} num min-w-0 phone:w-0 phone:flex-1`}
        value={value}
        onChange={({ target }) => setTyped(target.value)}
      />
      <BarButton type="submit" aria-disabled={Number.isNaN(parsed)} className="border-on-solid/60 px-2">
        Go
      </BarButton>
    </form>
  );
}
