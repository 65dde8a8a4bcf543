/** The part of a preview that names the recorded conversations whose verdict would change. */
import type { Flow, FlowEnd, FlowReplay } from "../../gen/cvlan/v1/flow";
import { Icon } from "../../kit/icon";
import { count, moment, personName, plural } from "../../lib/format";
import { useMinute } from "../../lib/hooks";
import { Coverage } from "../traffic/coverage";
import { portText } from "../traffic/model";
import { replayText } from "./words";

/** The number of conversations of each list that are visible at first. */
const LINES = 6;

export function Replay({ replay }: { replay: FlowReplay }) {
  const now = useMinute();
  const since = replay.coverage?.since;
  return (
    <section aria-label="Recorded traffic" className="border-t">
      <div className="px-4 py-2.5">
        <h2 className="label">Recorded traffic{since && ` since ${moment(since, now)}`}</h2>
        <p className={`py-1 ${replay.blockedCount > 0 ? "font-semibold text-bad" : ""}`}>{replayText(replay)}</p>
        <Conversations flows={replay.blocked} total={replay.blockedCount} blocks />
        <Conversations flows={replay.unblocked} total={replay.unblockedCount} blocks={false} />
      </div>
      <Coverage of={replay.coverage} open className="border-t" />
    </section>
  );
}

const endText = (end: FlowEnd | undefined) => (end?.owner ? `${end.name} (${personName(end.owner)})` : end?.name);

function Conversations({ flows, total, blocks }: { flows: readonly Flow[]; total: number; blocks: boolean }) {
  const now = useMinute();
  const lines = flows.map(({ from, to, port, connections, lastAt }, at) => (
    // biome-ignore lint/suspicious/noArrayIndexKey: a conversation has no id
    <li key={at} className="flex items-start gap-2 py-1">
      <Icon name={blocks ? "close" : "check"} className={`mt-0.5 ${blocks ? "text-bad" : "text-ok"}`} />
      <span className="min-w-0 wrap-anywhere">
        {blocks ? "Blocks" : "Allows"} {endText(from)} to {endText(to)} on {portText(port)}{" "}
        <span className="text-muted">
          · {plural(Number(connections), "connection")}, last seen {lastAt && moment(lastAt, now)}
        </span>
      </span>
    </li>
  ));
  return (
    <>
      {total > 0 && <ul>{lines.slice(0, LINES)}</ul>}
      {total > LINES && (
        <details>
          <summary className="py-1 text-muted touch:py-2.5">{count(total - LINES)} more</summary>
          <ul>{lines.slice(LINES)}</ul>
          {total > flows.length && <p className="py-1 text-muted">And {count(total - flows.length)} older ones.</p>}
        </details>
      )}
    </>
  );
}
