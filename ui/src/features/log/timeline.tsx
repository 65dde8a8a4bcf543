import { memo, useCallback, useDeferredValue, useEffect, useMemo, useRef, useState } from "react";
import type { LogEvent, Tenant } from "../../api/types";
import { Button } from "../../kit/button";
import { CopyIcon } from "../../kit/copy";
import { ProblemBox } from "../../kit/problem";
import { clock, count, day, dayWord, plural, timeFull } from "../../lib/format";
import { useStore } from "../../lib/store";
import { directoryVersion, nameOf } from "../../live/directory";
import { EVENTS_MAX } from "../../live/events";
import { eventSeq } from "../../live/fold";
import { live, olderLoad } from "../../live/live";
import { eventNoun } from "../registry";
import { RECENT_MS } from "./announcer";
import { jsonTokens } from "./json";
import { EventSentence, sentenceText } from "./sentence";

/** Rows shown at first, and added by each "Load older events". */
const SHOWN_STEP = 200;
/** Beyond this scroll offset, the list stops following new events. */
const AT_TOP_PX = 24;

interface Line {
  event: LogEvent;
  seq: number;
}

const asLine = (event: LogEvent): Line => ({ event, seq: eventSeq(event) });

function lineMatches({ event, seq }: Line, words: readonly string[]): boolean {
  const { reason, source, tenantId, time } = event;
  const tenant = tenantId ? nameOf(tenantId) : "";
  const hay = [
    sentenceText(event),
    eventNoun(event),
    reason,
    source,
    tenant,
    `#${seq}`,
    time,
    day(time),
    dayWord(time ?? "", Date.now()),
  ]
    .join(" ")
    .toLowerCase();
  return words.every((word) => hay.includes(word));
}

interface TimelineProps {
  /** Only the events of this tenant. */
  tenant: Tenant | undefined;
  /** The filter: an event must contain every word. */
  text: string;
}

export function Timeline({ tenant, text }: TimelineProps) {
  const { events, from } = useStore(live, (value) => value);
  const names = useStore(directoryVersion, (version) => version);
  const [shown, setShown] = useState(SHOWN_STEP);
  const [open, setOpen] = useState<number>();

  const scope = tenant?.id;
  const asked = useDeferredValue(text.trim().toLowerCase());
  // biome-ignore lint/correctness/useExhaustiveDependencies: the search matches the names of tenants
  const lines = useMemo(() => {
    const words = asked.split(/\s+/).filter(Boolean);
    const found: Line[] = [];
    for (let at = events.length - 1; at >= 0 && found.length < shown; at -= 1) {
      const event = events[at];
      if (!event || (scope && event.tenantId !== scope)) continue;
      const line = asLine(event);
      if (words.length === 0 || lineMatches(line, words)) found.push(line);
    }
    return found;
  }, [events, names, scope, asked, shown]);

  const { scroller, following, unseen, toTop } = useFollow(events);
  const toggle = useCallback((seq: number) => setOpen((before) => (before === seq ? undefined : seq)), []);
  return (
    <div className="relative flex min-h-0 flex-col">
      {!following && unseen > 0 && (
        <Button
          variant="solid"
          icon="up"
          className="absolute top-2 left-1/2 z-10 h-7 -translate-x-1/2 rounded-full text-xs shadow-lg"
          onClick={toTop}
        >
          {plural(unseen, "new event")}
        </Button>
      )}
      <section ref={scroller} className="min-h-0 overflow-auto" aria-label="Timeline, newest first">
        <Lines lines={lines} open={open} onToggle={toggle} showTenant={!scope} />
        <Tail
          empty={lines.length === 0}
          asked={asked !== ""}
          begun={from <= 1}
          hidden={lines.length >= shown}
          full={events.length >= EVENTS_MAX}
          onMore={() => setShown((before) => before + SHOWN_STEP)}
        />
      </section>
    </div>
  );
}

/** Stays at the newest event until the reader scrolls away. Then it counts the new events. */
function useFollow(events: readonly LogEvent[]) {
  const scroller = useRef<HTMLElement>(null);
  const [leftAt, setLeftAt] = useState<number>();
  const last = events.at(-1);
  const newest = last ? eventSeq(last) : 0;
  useEffect(() => {
    const element = scroller.current;
    if (!element) return;
    const moved = () => {
      const top = element.scrollTop <= AT_TOP_PX;
      setLeftAt((before) => (top ? undefined : (before ?? newest)));
    };
    element.addEventListener("scroll", moved, { passive: true });
    return () => element.removeEventListener("scroll", moved);
  }, [newest]);
  // biome-ignore lint/correctness/useExhaustiveDependencies: scrolls to the top on each new event
  useEffect(() => {
    if (leftAt === undefined) scroller.current?.scrollTo({ top: 0 });
  }, [newest, leftAt]);
  const unseen = leftAt === undefined ? 0 : events.filter((event) => eventSeq(event) > leftAt).length;
  return { scroller, following: leftAt === undefined, unseen, toTop: () => scroller.current?.scrollTo({ top: 0 }) };
}

interface LinesProps {
  lines: readonly Line[];
  open: number | undefined;
  onToggle: (seq: number) => void;
  showTenant: boolean;
}

function Lines({ lines, open, onToggle, showTenant }: LinesProps) {
  let before = "";
  return (
    <ol>
      {lines.map(({ event, seq }) => {
        const today = day(event.time);
        const heading = today === before ? undefined : today;
        before = today;
        return (
          <li key={seq}>
            {heading && <h2 className="sticky top-0 z-2 label border-b bg-ground px-4 py-1.5">{heading}</h2>}
            <EventLine {...{ event, seq, onToggle }} open={open === seq} showTenant={showTenant} />
          </li>
        );
      })}
    </ol>
  );
}

export const MARKS: Readonly<Record<string, string>> = {
  add: "bg-glow",
  change: "bg-accent",
  remove: "bg-bad",
  quiet: "bg-edge",
};

interface EventLineProps extends Line {
  open: boolean;
  onToggle: (seq: number) => void;
  showTenant: boolean;
}

const EventLine = memo(function EventLine({ event, seq, open, onToggle, showTenant }: EventLineProps) {
  const tone = event.sentence?.tone ?? "change";
  // Links and the tenant come from the directory.
  useStore(directoryVersion, (version) => version);
  const fresh = event.time !== undefined && Date.now() - Date.parse(event.time) < RECENT_MS;
  const tenant = showTenant && event.tenantId ? nameOf(event.tenantId) : "";
  return (
    <article className={`border-b border-line/60 ${fresh ? "arrive" : ""}`}>
      <div className="relative grid grid-cols-[0.5rem_minmax(0,1fr)_auto] items-baseline gap-x-3 px-4 py-1.75 hover:bg-raised/60 touch:py-2.5 not-phone:grid-cols-[0.5rem_4.5rem_minmax(0,1fr)_auto]">
        <span aria-hidden="true" className={`size-2 rounded-full ${MARKS[tone]}`} />
        <time
          dateTime={event.time}
          title={timeFull(event.time)}
          className="num text-muted phone:order-last phone:text-xs"
        >
          {clock(event.time)}
        </time>
        <span className={`min-w-0 wrap-anywhere ${tone === "quiet" ? "text-muted" : ""}`}>
          <EventSentence event={event} />
          {event.reason && (
            <span className="block text-muted">
              “<bdi>{event.reason}</bdi>”
            </span>
          )}
        </span>
        <button
          type="button"
          aria-expanded={open}
          title="Event JSON"
          onClick={() => onToggle(seq)}
          className="num text-right text-xs text-muted after:absolute after:inset-0 phone:order-last phone:col-start-2 phone:text-left phone:text-2xs"
        >
          <span className="sr-only">Event JSON </span>
          {tenant && `${tenant} · `}
          {event.source && `from ${event.source} · `}#{count(seq)}
        </button>
      </div>
      {open && <EventJson event={event} />}
    </article>
  );
});

const TOKEN_CLASSES = { key: "text-accent", text: "text-ok", other: "text-text", plain: "text-muted" } as const;

export function EventJson({ event }: { event: LogEvent }) {
  const json = JSON.stringify(event, null, 2);
  return (
    <div className="relative mx-4 mb-2.5 rounded-lg border bg-ground">
      <pre
        // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard scrolls a long text
        tabIndex={0}
        className="mono max-h-80 overflow-auto p-2.5 text-xs leading-relaxed break-all whitespace-pre-wrap"
      >
        {jsonTokens(json).map(({ kind, text }, at) => (
          // biome-ignore lint/suspicious/noArrayIndexKey: the tokens never change
          <bdi key={at} className={TOKEN_CLASSES[kind]}>
            {text}
          </bdi>
        ))}
      </pre>
      <span className="absolute top-1.5 right-1.5 rounded bg-ground">
        <CopyIcon text={json} label="Copy the event" />
      </span>
    </div>
  );
}

const NOTHING = "No events yet.";

interface TailProps {
  empty: boolean;
  asked: boolean;
  begun: boolean;
  hidden: boolean;
  full: boolean;
  onMore: () => void;
}

function Tail({ empty, asked, begun, hidden, full, onMore }: TailProps) {
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<unknown>();
  const more = async () => {
    setBusy(true);
    setError(undefined);
    try {
      if (!hidden) await olderLoad();
      onMore();
    } catch (problem) {
      setError(problem);
    } finally {
      setBusy(false);
    }
  };
  const end = begun || full;
  return (
    <div className="grid justify-items-center gap-2 px-3 py-3 text-xs text-muted">
      {empty && <p>{asked ? "No loaded event matches." : begun ? NOTHING : "No events in the loaded range."}</p>}
      <ProblemBox error={error} />
      {hidden || !end ? (
        <Button variant="quiet" className="text-xs" disabled={busy} onClick={() => void more()}>
          {busy ? "Loading…" : "Load older events"}
        </Button>
      ) : (
        <p>{full && !begun ? "Choose “Changes” to view older events." : !empty && "Start of the log"}</p>
      )}
    </div>
  );
}
