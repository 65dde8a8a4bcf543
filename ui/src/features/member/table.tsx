import type { ReactNode } from "react";
import type { ClusterStatus, Member } from "../../api/types";
import { LAG_MAX, SKEW_ALARM_MS } from "../../gen/constants";
import { IconButton } from "../../kit/button";
import { Pill } from "../../kit/panel";
import { count, millis, remaining, timeFull, versionShort } from "../../lib/format";
import { memberBehind, memberIsUnreachable, memberPart, memberSkew, type Part, roleWords, skewWords } from "./model";

export interface MemberActions {
  onPromote: (member: Member) => void;
  onTransfer: (member: Member) => void;
  onRemove: (member: Member) => void;
}

interface TableProps {
  cluster: ClusterStatus;
  now: number;
  actions: MemberActions | undefined;
}

const TONES: Readonly<Record<Part, "ok" | "warn" | "quiet">> = {
  leader: "ok",
  voter: "ok",
  learner: "quiet",
  joining: "quiet",
  admitted: "quiet",
  expired: "warn",
};

const CELL = "border-b border-line/60 px-2";
const HEAD = "sticky top-0 z-10 h-7.5 border-b bg-panel px-2 text-left label";
/** Hidden in narrow containers. */
const WIDE = "hidden @min-[560px]:table-cell touch:@max-[640px]:hidden";
/** On a phone these values appear below the name. */
const FIGURE = "phone:hidden";

export function MemberTable({ cluster, now, actions }: TableProps) {
  const { members, memberId } = cluster;
  return (
    <div className="@container h-full min-h-0 overflow-auto">
      <table className="w-full table-fixed border-separate border-spacing-0">
        <caption className="sr-only">Cluster members</caption>
        <thead>
          <tr>
            <th scope="col" className={`${HEAD} pl-3`}>
              {" "}
              Controller{" "}
            </th>
            <th
              scope="col"
              className={`${HEAD} ${FIGURE} w-22`}
              title="Time since the controller that serves this page last received a response from it"
            >
              {" "}
              Last seen
            </th>
            <th
              scope="col"
              className={`${HEAD} ${FIGURE} w-18`}
              title="Replication lag in log entries; known only to the leader"
            >
              Behind
            </th>
            <th
              scope="col"
              className={`${HEAD} ${FIGURE} w-18`}
              title="Clock skew relative to the controller that serves this page"
            >
              Skew
            </th>
            <th scope="col" className={`${HEAD} ${WIDE} w-18`}>
              Version
            </th>
            {actions && (
              <th scope="col" className={`${HEAD} w-16 touch:w-24`}>
                <span className="sr-only">Actions</span>
              </th>
            )}
          </tr>
        </thead>
        <tbody>
          {members.map((member) => (
            <Row key={member.id} member={member} own={memberId} now={now} actions={actions} />
          ))}
        </tbody>
      </table>
    </div>
  );
}

interface RowProps {
  member: Member;
  /** The id of the serving member. */
  own: string;
  now: number;
  actions: MemberActions | undefined;
}

function Row({ member, own, now, actions }: RowProps) {
  const part = memberPart(member, now);
  const isUnreachable = memberIsUnreachable(member, own, now);
  const behind = memberBehind(member);
  const since = member.joinedAt ?? member.admittedAt;
  const heard = <LastSeenCell member={member} own={own} isUnreachable={isUnreachable} />;
  const lag = behind === undefined ? <None /> : <Highlight isActive={behind > LAG_MAX}>{count(behind)}</Highlight>;
  const skew = <SkewCell skew={memberSkew(member, own)} />;
  return (
    <tr className="h-11 hover:bg-raised/60">
      <th scope="row" className={`${CELL} pl-3 text-left font-normal phone:py-1.5`}>
        <span className="flex min-w-0 items-center gap-2">
          <span
            className="min-w-0 font-medium wrap-anywhere"
            title={`Controller ${member.id}, since ${timeFull(since)}`}
          >
            {member.name}
          </span>
          <Pill tone={isUnreachable ? "bad" : TONES[part]}>{roleWords(member, part)}</Pill>
          {member.id === own && (
            <span className="shrink-0 text-2xs text-muted" title="This controller serves this page">
              {" "}
              serving
            </span>
          )}
        </span>
        <Where member={member} part={part} now={now} />
        {member.role !== "" && (
          <span className="num block truncate text-2xs text-muted not-phone:hidden">
            last seen {heard} · behind {lag} · skew {skew}
          </span>
        )}
      </th>
      <td className={`${CELL} ${FIGURE} num whitespace-nowrap`}>{heard}</td>
      <td className={`${CELL} ${FIGURE} num whitespace-nowrap`}>{lag}</td>
      <td className={`${CELL} ${FIGURE} num whitespace-nowrap`}>{skew}</td>
      <td className={`${CELL} ${WIDE} num truncate text-muted`} title={member.version}>
        {versionShort(member.version) || "–"}
      </td>
      {actions && (
        <td className={`${CELL} pr-2`}>
          <Actions member={member} part={part} actions={actions} />
        </td>
      )}
    </tr>
  );
}

/** The address, or the join token's remaining lifetime. */
function Where({ member, part, now }: { member: Member; part: Part; now: number }) {
  const classes = "block truncate text-2xs text-muted";
  if (part === "expired") return <span className={classes}>its join token has expired</span>;
  if (part === "admitted")
    return <span className={classes}>its join token is valid for {remaining(member.expiresAt, now)}</span>;
  return (
    <span className={`mono ${classes}`} title={member.address}>
      {member.address || "–"}
    </span>
  );
}

const None = () => <span className="text-muted">–</span>;

function Highlight({ isActive, children }: { isActive: boolean; children: ReactNode }) {
  return <span className={isActive ? "font-semibold text-warn" : ""}>{children}</span>;
}

function LastSeenCell({ member, own, isUnreachable }: { member: Member; own: string; isUnreachable: boolean }) {
  if (member.role === "" || member.id === own) return <None />;
  const text = member.heardMs === undefined ? "never" : millis(Number(member.heardMs));
  return <span className={isUnreachable ? "font-semibold text-bad" : ""}>{text}</span>;
}

function SkewCell({ skew }: { skew: number | undefined }) {
  if (skew === undefined) return <None />;
  const sign = skew > 0 ? "+" : skew < 0 ? "−" : "";
  return (
    <Highlight isActive={Math.abs(skew) > SKEW_ALARM_MS}>
      <span title={skew === 0 ? undefined : skewWords(skew)}>
        {sign}
        {millis(Math.abs(skew))}
      </span>
    </Highlight>
  );
}

function Actions({ member, part, actions }: { member: Member; part: Part; actions: MemberActions }) {
  const { name } = member;
  return (
    <span className="flex justify-end">
      {part === "learner" && !member.permanentLearner && (
        <IconButton icon="check" label={`Promote ${name} to voter`} onClick={() => actions.onPromote(member)} />
      )}
      {part === "voter" && (
        <IconButton icon="star" label={`Transfer leadership to ${name}`} onClick={() => actions.onTransfer(member)} />
      )}
      <IconButton icon="trash" label={`Remove ${name}`} onClick={() => actions.onRemove(member)} />
    </span>
  );
}
