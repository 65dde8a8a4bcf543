/** Cluster alerts, by severity. Pure. */
import type { ClusterStatus, Member } from "../../api/types";
import { LAG_MAX, SKEW_ALARM_MS } from "../../gen/constants";
import { millis, plural, remaining, seconds } from "../../lib/format";
import {
  leaderOf,
  memberBehind,
  memberIsUnreachable,
  memberPart,
  memberReachability,
  memberSkew,
  quorumOf,
  skewWords,
} from "./model";

/** `note`: no problem, but work in progress. */
export type AlertTone = "bad" | "warn" | "note";

export interface Alert {
  /** Stable while the problem lasts. */
  key: string;
  tone: AlertTone;
  /** Has no numbers, because a screen reader announces every change. */
  title: string;
  /** The details and the remedy. */
  text: string;
  memberId?: string;
  /** The dialog that applies the remedy. */
  remedy?: Remedy;
}

export type Remedy = "backup" | "logTime";

type Status = Pick<ClusterStatus, "members" | "memberId" | "role" | "divergedSeq"> &
  Partial<Pick<ClusterStatus, "warnings" | "backup" | "backupWarning" | "logAheadSeconds">>;

const TONES: readonly AlertTone[] = ["bad", "warn", "note"];

export function alertsOf(status: Status, now: number): Alert[] {
  const { members, memberId: own } = status;
  const about = (member: Member, key: string, tone: AlertTone, title: string, text: string): Alert => {
    return { key: `${key}-${member.id}`, tone, title, text, memberId: member.id };
  };
  const alerts = [...servingMemberAlerts(status), ...votes(status, now), ...clocks(members, own, about)];
  for (const member of members) alerts.push(...presence(member, own, now, about));
  if (status.backup?.problem) {
    const text = `At present ${status.backup.problem}.`;
    alerts.push({ key: "backup-problem", tone: "warn", title: "The backup is incomplete", text });
  }
  if (status.backupWarning) {
    const text = `At present ${status.backupWarning}.`;
    alerts.push({ key: "backup", tone: "note", title: "Back up this cluster", text, remedy: "backup" });
  }
  const aheadSeconds = Number(status.logAheadSeconds ?? 0);
  if (aheadSeconds > 0) {
    const text = `It is ${seconds(aheadSeconds)} ahead. Either a clock was ahead when an event was written, or it is behind now. If the clock is correct, reset the log's time.`;
    alerts.push({
      key: "log-time",
      tone: "warn",
      title: "The log's time is ahead of the clock",
      text,
      remedy: "logTime",
    });
  }
  return alerts.sort((a, b) => TONES.indexOf(a.tone) - TONES.indexOf(b.tone));
}

/** Alerts about the serving member: divergence, shutdown, removal and warnings. */
function servingMemberAlerts({ members, memberId, role, divergedSeq, warnings = [] }: Status): Alert[] {
  const alerts: Alert[] = [];
  const addAlert = (key: string, tone: AlertTone, title: string, text: string) =>
    alerts.push({ key, tone, title, text });
  const own = members.find(({ id }) => id === memberId);
  const name = own?.name ?? `controller ${memberId}`;
  if (divergedSeq) {
    addAlert(
      "diverged",
      "bad",
      `The state of ${name} differs from the leader's`,
      "It rejects writes and may return wrong data. Use another controller. Stop this one, then run cvlan-api rebuild on its host.",
    );
  }
  if (role === "stopped")
    addAlert(
      "stopped",
      "bad",
      `${name} has stopped`,
      "Check its service log for the cause. This page shows its last known state.",
    );
  if (members.length > 0 && !own) {
    addAlert(
      "removed",
      "bad",
      `${name} is not a cluster member`,
      "It was removed from the cluster. Use another controller.",
    );
  }
  // `logAheadSeconds` has an alert of its own.
  const others = warnings.filter((text) => !text.includes("`cvlanctl log repair-time`"));
  for (const [at, text] of others.entries()) addAlert(`warning-${at}`, "warn", `${name} has a warning`, text);
  const versions = [...new Set(members.map(({ version }) => version).filter(Boolean))].sort();
  if (versions.length > 1) {
    addAlert(
      "versions",
      "note",
      `Controllers run ${versions.join(" and ")}`,
      "Finish the rolling upgrade, one controller at a time.",
    );
  }
  return alerts;
}

/** Alerts about quorum and fault tolerance. */
function votes({ members, memberId }: Status, now: number): Alert[] {
  const { voters, reachable, spare } = quorumOf(members, memberId);
  const leader = leaderOf(members);
  const alerts: Alert[] = [];
  const addAlert = (key: string, tone: AlertTone, title: string, text: string) =>
    alerts.push({ key, tone, title, text });
  if (spare < 0) {
    addAlert(
      "quorum",
      "bad",
      "The cluster has lost quorum",
      "Reads and VPN traffic continue, but writes fail. Restore the unreachable controllers. No data is lost.",
    );
  } else if (!leader || memberIsUnreachable(leader, memberId, now)) {
    addAlert("leader", "bad", "There is no leader", "Writes wait for an election, which takes about a second.");
  }
  if (voters > 1 && spare === 0) {
    const even = reachable === voters;
    addAlert(
      "margin",
      even ? "warn" : "bad",
      "The cluster cannot tolerate a voter failure",
      even
        ? `Quorum requires all ${voters} voters. Add a voter to tolerate one failure.`
        : "If another voter fails, the cluster loses quorum. Restore or replace the unreachable voter.",
    );
  }
  if (voters > 2 && voters % 2 === 0) {
    const text = `${voters} voters tolerate no more failures than ${voters - 1}. Add or remove a controller.`;
    addAlert("even", "note", "The number of voters is even", text);
  }
  return alerts;
}

type About = (member: Member, key: string, tone: AlertTone, title: string, text: string) => Alert;

/** Skew is relative to the serving member. If all others deviate in the same direction, its own clock is wrong. */
function clocks(members: readonly Member[], own: string, about: About): Alert[] {
  const seen = members.flatMap((member) => {
    const skew = member.id === own ? undefined : memberSkew(member, own);
    return skew === undefined ? [] : [{ member, skew }];
  });
  const off = seen.filter(({ skew }) => Math.abs(skew) > SKEW_ALARM_MS);
  const what = "Synchronize it with NTP. Events, tokens and certificates depend on the controllers' clocks.";
  const answering = members.find(({ id }) => id === own);
  const alike = off.length === seen.length && new Set(off.map(({ skew }) => skew > 0)).size === 1;
  if (answering && off.length > 1 && alike) {
    const nearest = Math.min(...off.map(({ skew }) => Math.abs(skew)));
    const by = skewWords((off[0]?.skew ?? 0) > 0 ? -nearest : nearest);
    const text = `It is at least ${by}, compared with all others. ${what}`;
    return [about(answering, "skew", "warn", `The clock of ${answering.name} is wrong`, text)];
  }
  return off.map(({ member, skew }) =>
    about(member, "skew", "warn", `The clock of ${member.name} is wrong`, `It is ${skewWords(skew)}. ${what}`),
  );
}

/** Alerts about a member's reachability and replication lag. */
function presence(member: Member, own: string, now: number, about: About): Alert[] {
  const { name, heardMs, expiresAt, voter, address } = member;
  const part = memberPart(member, now);
  if (part === "admitted") {
    const text = `Its join token is valid for another ${remaining(expiresAt, now)}. Start cvlan-api with the token on its host.`;
    return [about(member, "admitted", "note", `${name} was added but has not joined yet`, text)];
  }
  if (part === "expired") {
    const text = "Its join token has expired. Remove the controller, then add it again for a new token.";
    return [about(member, "admitted", "warn", `${name} was added but never joined`, text)];
  }
  if (memberIsUnreachable(member, own, now)) {
    const lost = memberReachability(member, own) === "lost";
    const since = lost
      ? `Last seen ${millis(Number(heardMs))} ago.`
      : "Not seen since the controller that serves this page started.";
    const remedy = `Check that it is running and that the other controllers can reach ${address}. If it does not recover, replace it.`;
    return [about(member, "lost", voter ? "bad" : "warn", `${name} is unreachable`, `${since} ${remedy}`)];
  }
  const behind = memberBehind(member) ?? 0;
  if (behind <= LAG_MAX) return [];
  const then = voter
    ? "Until it catches up, writes depend on the other voters."
    : member.permanentLearner
      ? "Until it catches up, its machines miss changes."
      : "It can be promoted once it has caught up.";
  const text = `It is ${plural(behind, "log entry", "log entries")} behind. ${then}`;
  return [about(member, "behind", "warn", `${name} is behind`, text)];
}

/** Maximum number of titles in the banner. */
const TITLES_MAX = 3;

/** The alerts for the banner on other pages. An unreachable member is listed before the consequences of its loss. */
export const alertsUrgent = (status: Status, now: number): Alert[] =>
  alertsOf(status, now)
    .filter(({ tone }) => tone === "bad")
    .sort((a, b) => Number(!a.memberId) - Number(!b.memberId));

/** m3 is unreachable. The cluster cannot tolerate a voter failure. */
export function alertsSentence(alerts: readonly Alert[]): string {
  const titles = alerts.slice(0, TITLES_MAX).map(({ title }) => `${title}.`);
  const more = alerts.length - titles.length;
  return [...titles, more > 0 && `${plural(more, "more alert")}.`].filter(Boolean).join(" ");
}

export const worstOf = (alerts: readonly Alert[]): AlertTone | undefined => alerts[0]?.tone;

export const alertsCount = (alerts: readonly Alert[]) => (alerts.length === 0 ? "" : plural(alerts.length, "alert"));
