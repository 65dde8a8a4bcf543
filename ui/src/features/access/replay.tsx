/** The part of a preview that names the recorded conversations whose verdict would change. */
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import type { Flow, FlowEnd, FlowReplay, FlowScan } from "../../gen/cvlan/v1/flow";
import { Button } from "../../kit/button";
import { Icon } from "../../kit/icon";
import { type UserFinder, userText, useUserFinder } from "../../kit/person";
import { ProblemBox } from "../../kit/problem";
import { count, moment, plural } from "../../lib/format";
import { useMinute } from "../../lib/hooks";
import { Coverage } from "../traffic/coverage";
import { portText } from "../traffic/model";
import type { ReplayReader } from "./api";
import { replayText } from "./words";

/** The number of conversations of each list that are visible at first. */
const LINES = 6;

interface ReplayProps {
  replay: FlowReplay;
  read: ReplayReader | undefined;
}

export function Replay({ replay, read }: ReplayProps) {
  const now = useMinute();
  const since = replay.coverage?.since;
  return (
    <section aria-label="Recorded traffic" className="border-t">
      <div className="px-4 py-2.5">
        <h2 className="label">Recorded traffic{since && ` since ${moment(since, now)}`}</h2>
        <p className={`py-1 ${replay.blockedCount > 0 ? "font-semibold text-bad" : ""}`}>{replayText(replay)}</p>
        <Conversations {...{ replay, read }} list="blocked" />
        <Conversations {...{ replay, read }} list="unblocked" />
      </div>
      <Coverage of={replay.coverage} open className="border-t" />
    </section>
  );
}

function lineText(line: Flow | FlowScan, findUser: UserFinder): string {
  const endText = (end: FlowEnd | undefined) =>
    end?.owner ? `${end.name} of ${userText(findUser(end.owner, end.ownerId))}` : end?.name;
  if ("port" in line) return `${endText(line.from)} to ${endText(line.to)} on ${portText(line.port)}`;
  const target = endText(line.to) ?? plural(line.responders, "host");
  return `a scan of ${target} by ${endText(line.from)}, with ${plural(line.conversations, "probe")}`;
}

/** Probes are last in a list. They appear only after a request for more than the other conversations. */
function Conversations({ replay, read, list }: ReplayProps & { list: "blocked" | "unblocked" }) {
  const now = useMinute();
  const findUser = useUserFinder();
  const blocks = list === "blocked";
  const total = replay[`${list}Count`];
  // An earlier controller omits the scans.
  const scans = (replay.scans ?? []).filter(({ verdict }) => verdict === (blocks ? "allow" : "deny"));
  const unsummed = scans.reduce((rest, { conversations }) => rest - conversations, total);

  const initial = { replay, flows: replay[list], shown: Math.min(LINES, unsummed) };
  const [expanded, setExpanded] = useState(initial);
  const { flows, shown } = expanded.replay === replay ? expanded : initial;
  const goal = shown < unsummed ? unsummed : total;
  const more = useMutation({
    mutationFn: async () => {
      const page = shown < flows.length ? undefined : await read?.(flows.length);
      const all = [...flows, ...(page?.[list] ?? [])];
      setExpanded({ replay, flows: all, shown: Math.min(goal, all.length) });
    },
  });
  if (total === 0) return null;

  const listed = flows.slice(0, shown);
  const lines = [...listed.filter(({ probe }) => !probe), ...scans, ...listed.filter(({ probe }) => probe)];
  return (
    <>
      <ul>
        {lines.map((line, at) => (
          // biome-ignore lint/suspicious/noArrayIndexKey: a conversation has no id
          <li key={at} className="flex items-start gap-2 py-1">
            <Icon name={blocks ? "close" : "check"} className={`mt-0.5 ${blocks ? "text-bad" : "text-ok"}`} />
            <span className="min-w-0 wrap-anywhere">
              {blocks ? "Blocks" : "Allows"} {lineText(line, findUser)}{" "}
              <span className="text-muted">
                · {plural(Number(line.connections), "connection")}, last seen {line.lastAt && moment(line.lastAt, now)}
              </span>
            </span>
          </li>
        ))}
      </ul>
      {more.error && <ProblemBox error={more.error} />}
      {/* A disabled or removed button would lose the focus. */}
      {initial.shown < total && (
        <Button
          aria-disabled={more.isPending || shown >= total}
          onClick={() => !more.isPending && shown < total && more.mutate()}
        >
          {shown >= total
            ? "All are shown"
            : `Show ${shown < unsummed ? "more" : "probes"} (${count(goal - shown)} left)`}
        </Button>
      )}
    </>
  );
}
