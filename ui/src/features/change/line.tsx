/** One command: its sentence, its settings before and after, and what can be done about it. */

import { memo, useState } from "react";
import type { Change } from "../../gen/cvlan/v1/history";
import { Button } from "../../kit/button";
import { Pill, Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { clock, count, timeFull } from "../../lib/format";
import { routeAt } from "../../lib/route";
import { useStore } from "../../lib/store";
import { directoryVersion } from "../../live/directory";
import { RECENT_MS } from "../log/announcer";
import { EventSentence, sentenceText } from "../log/sentence";
import { EventJson, MARKS } from "../log/timeline";
import { useChangeEvents } from "./api";
import { DiffList } from "./diff";
import { offersRevert } from "./model";
import { revertOpen } from "./revert";

/** Resources that a line shows until it is expanded. */
const RESOURCES_SHOWN = 3;

interface LineProps {
  change: Change;
  mayRevert: boolean;
  showTenant: boolean;
}

export const ChangeLine = memo(function ChangeLine({ change, mayRevert, showTenant }: LineProps) {
  const { firstSeq, lastSeq, time, sentence, resources, omitted, source, tenantId } = change;
  const [isOpen, setOpen] = useState(false);
  const [showsAll, setShowsAll] = useState(false);
  // Links come from the directory.
  useStore(directoryVersion, (version) => version);
  const tone = sentence?.tone || "change";
  const fresh = time !== undefined && Date.now() - Date.parse(time) < RECENT_MS;
  const isCut = !showsAll && resources.length > RESOURCES_SHOWN;
  const revert = () =>
    revertOpen({
      ...{ tenantId, title: `Revert change #${firstSeq}?`, verb: "Revert", request: { event: firstSeq } },
      subject: <Subject change={change} />,
    });
  return (
    <article className={`border-b border-line/60 ${fresh ? "arrive" : ""}`}>
      <div className="grid grid-cols-[0.5rem_minmax(0,1fr)] items-baseline gap-x-3 py-2.5 pr-2 pl-4 hover:bg-raised/60 not-phone:grid-cols-[0.5rem_4.5rem_minmax(0,1fr)] min-[75rem]:grid-cols-[0.5rem_4.5rem_minmax(0,1fr)_auto]">
        <span aria-hidden="true" className={`size-2 rounded-full ${MARKS[tone]}`} />
        <time dateTime={time} title={timeFull(time)} className="num text-muted phone:text-xs">
          {clock(time)}
        </time>
        <div className={`min-w-0 wrap-anywhere phone:col-start-2 ${tone === "quiet" ? "text-muted" : ""}`}>
          <p className="first-letter:uppercase">
            <EventSentence event={change} /> {change.confirmBy && <Pill tone="warn">awaiting confirmation</Pill>}
          </p>
          <Reason text={change.reason} />
          <div className="mt-0.5 text-xs">
            <DiffList changes={isCut ? resources.slice(0, RESOURCES_SHOWN) : resources} omitted={isCut ? 0 : omitted} />
          </div>
          {isCut && (
            <Button variant="link" className="ml-3.5 text-xs" onClick={() => setShowsAll(true)}>
              Show more ({count(resources.length + omitted - RESOURCES_SHOWN)})
            </Button>
          )}
        </div>
        <div className="flex flex-wrap items-baseline gap-x-3 text-xs max-[75rem]:-col-start-2">
          <button
            type="button"
            aria-expanded={isOpen}
            title="Event JSON"
            onClick={() => setOpen(!isOpen)}
            className="num min-h-6 text-muted hover:underline touch:min-h-10"
          >
            <span className="sr-only">Event JSON </span>
            {showTenant && sentence?.tenant && `${sentence.tenant} · `}
            <span className="phone:hidden">{source && `from ${source} · `}</span>#{firstSeq}
            {lastSeq !== firstSeq && `–${lastSeq}`}
          </button>
          <a href={routeAt(location.hash, lastSeq)} className="font-medium text-accent hover:underline touch:py-2.75">
            View at this time
          </a>
          {mayRevert && (
            <span className="w-19">
              {offersRevert(change) && (
                <Button variant="link" aria-label={`Revert… change #${firstSeq}`} onClick={revert}>
                  Revert…
                </Button>
              )}
            </span>
          )}
        </div>
      </div>
      {isOpen && <Events change={change} />}
    </article>
  );
});

function Reason({ text }: { text: string }) {
  return (
    text && (
      <span className="block text-muted">
        “<bdi>{text}</bdi>”
      </span>
    )
  );
}

function Subject({ change }: { change: Change }) {
  return (
    <p className="border-l-3 pl-3 wrap-anywhere">
      {sentenceText(change)} <span className="text-muted">· {timeFull(change.time)}</span>
      <Reason text={change.reason} />
    </p>
  );
}

/** One page of a change's events, and on request the next. */
function Events({ change, from = change.firstSeq }: { change: Change; from?: string }) {
  const { data, error, refetch } = useChangeEvents(change, from);
  const [showsMore, setShowsMore] = useState(false);
  if (error) return <ProblemBox error={error} onRetry={() => void refetch()} />;
  if (!data) return <Skeleton rows={1} />;
  const lastShown = Number(data.items.at(-1)?.seq ?? change.lastSeq);
  const hidden = Number(change.lastSeq) - lastShown;
  return (
    <>
      {data.items.map((event) => (
        <EventJson key={event.seq} event={event} />
      ))}
      {showsMore && <Events change={change} from={String(lastShown + 1)} />}
      {!showsMore && hidden > 0 && (
        <Button variant="quiet" className="mx-4 mb-2.5 text-xs" onClick={() => setShowsMore(true)}>
          Show more events ({count(hidden)} left)
        </Button>
      )}
    </>
  );
}
