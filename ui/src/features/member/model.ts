/** Members of the cluster: the part of each and the quorum. Pure. */
import type { ClusterStatus, Member } from "../../api/types";
import { LAG_MAX, LOST_MS } from "../../gen/constants";
import { millis, plural, shellWord } from "../../lib/format";

/** Grace period for a new member's first response. */
const FRESH_MS = 10_000;

/** `joining`: recorded in the log, but not yet in Raft's configuration. */
export type Part = "leader" | "voter" | "learner" | "joining" | "admitted" | "expired";

export function memberPart({ role, state, expiresAt }: Member, now: number): Part {
  if (role === "leader") return "leader";
  if (role === "learner") return "learner";
  if (role) return "voter";
  if (state === "joined") return "joining";
  return expiresAt && Date.parse(expiresAt) <= now ? "expired" : "admitted";
}

export const PART_WORDS: Readonly<Record<Part, string>> = {
  leader: "leader",
  voter: "voter",
  learner: "learner",
  joining: "joining",
  admitted: "pending",
  expired: "expired",
};

export const roleWords = (member: Member, part: Part) =>
  part === "learner" && member.permanentLearner ? "permanent learner" : PART_WORDS[part];

/** False for a member that has a join token and never used it. */
export const memberIsIn = ({ role, state }: Member) => role !== "" || state === "joined";

/** `own` is the serving member. */
export type Reachability = "own" | "heard" | "lost" | "never";

export function memberReachability({ id, heardMs }: Member, own: string): Reachability {
  if (id === own) return "own";
  if (heardMs === undefined) return "never";
  return Number(heardMs) > LOST_MS ? "lost" : "heard";
}

/** Returns true if it is in Raft's configuration and unreachable. */
export function memberIsUnreachable(member: Member, own: string, now: number): boolean {
  if (member.role === "") return false;
  const heard = memberReachability(member, own);
  const fresh = member.joinedAt !== undefined && now - Date.parse(member.joinedAt) < FRESH_MS;
  return heard === "lost" || (heard === "never" && !fresh);
}

const present = (member: Member, own: string) => ["own", "heard"].includes(memberReachability(member, own));

/** Milliseconds; undefined if there is no recent measurement. */
export function memberSkew(member: Member, own: string): number | undefined {
  return member.skewMs === undefined || !present(member, own) ? undefined : Number(member.skewMs);
}

export const memberBehind = ({ behind }: Member) => (behind === undefined ? undefined : Number(behind));

/** From the serving member's point of view. */
export interface Quorum {
  /** Members that have joined. */
  total: number;
  voters: number;
  /** Reachable voters. */
  reachable: number;
  /** The quorum size. */
  needed: number;
  /** Tolerable voter failures; negative without quorum. */
  spare: number;
}

export function quorumOf(members: readonly Member[], own: string): Quorum {
  const voting = members.filter(({ voter }) => voter);
  const voters = voting.length;
  const reachable = voting.filter((member) => present(member, own)).length;
  const needed = Math.floor(voters / 2) + 1;
  return { total: members.filter(memberIsIn).length, voters, reachable, needed, spare: reachable - needed };
}

/** 3 of 3 controllers vote; tolerates 1 failure. */
export function quorumSentence({ total, voters, reachable, needed, spare }: Quorum): string {
  const are = (count: number) => (count === 1 ? "is" : "are");
  if (spare < 0) {
    return `Only ${reachable} of ${voters} voters ${are(reachable)} reachable; quorum requires ${needed}`;
  }
  if (total === 1 && voters === 1) return "Single controller, no high availability";
  const missing = voters - reachable;
  const vote = `${voters} of ${total} controllers ${voters === 1 ? "votes" : "vote"}`;
  return `${vote}${missing > 0 ? `, ${missing} unreachable` : ""}; tolerates ${spare === 0 ? "no failure" : plural(spare, "failure")}`;
}

/** The quorum after the removal of a member. */
export const quorumWithout = (members: readonly Member[], id: string, own: string): Quorum =>
  quorumOf(
    members.filter((member) => member.id !== id),
    own,
  );

/** Returns why the cluster would reject the removal, or undefined. */
export function removalRefusal(members: readonly Member[], { id }: Member, own: string): string | undefined {
  const member = members.find((each) => each.id === id);
  if (!member || !memberIsIn(member)) return undefined;
  if (!members.some((other) => other.id !== id && memberIsIn(other))) {
    return "It is the only controller. Add another one first, or stop cvlan-api on its host.";
  }
  if (!member.voter) return undefined;
  const { voters, reachable, needed, spare } = quorumWithout(members, id, own);
  if (voters === 0) return "It is the only voter. Promote another controller first.";
  if (spare >= 0) return undefined;
  const answer = reachable === 0 ? "none is" : reachable === 1 ? "only 1 is" : `only ${reachable} are`;
  return `Of the ${voters} voters that would remain, ${answer} reachable, and quorum requires ${needed}. Restore a voter first.`;
}

/** Returns why the cluster would reject the promotion, or undefined. */
export function promotionRefusal(members: readonly Member[], { id }: Member, own: string): string | undefined {
  const member = members.find((each) => each.id === id);
  if (!member) return undefined;
  if (!present(member, own)) return "It is unreachable. Start cvlan-api on its host first.";
  const behind = memberBehind(member) ?? 0;
  return behind > LAG_MAX
    ? `It is ${plural(behind, "log entry", "log entries")} behind. It can be promoted once it has caught up.`
    : undefined;
}

export const leaderOf = (members: readonly Member[]) => members.find(({ role }) => role === "leader");

/** The difference to the leader's clock. */
export function skewToLeader(member: Member, leader: Member, own: string): number | undefined {
  const [skew, base] = [memberSkew(member, own), memberSkew(leader, own)];
  return skew === undefined || base === undefined ? undefined : skew - base;
}

/** 7.2 s ahead. */
export const skewWords = (ms: number) => `${millis(Math.abs(ms))} ${ms < 0 ? "behind" : "ahead"}`;

/** The candidates for a leadership transfer. */
export const successors = (members: readonly Member[]) =>
  members.filter(({ role, voter }) => voter && role !== "leader");

/** The web UI URLs of the other reachable members, or of all others if none is reachable. */
export function otherAddresses({ members, memberId }: Pick<ClusterStatus, "members" | "memberId">) {
  const others = members.filter(({ id, apiUrls }) => id !== memberId && apiUrls.length > 0);
  const heard = others.filter((member) => present(member, memberId));
  return (heard.length > 0 ? heard : others).map(({ name, apiUrls }) => ({
    name,
    url: (apiUrls[0] ?? "").replace(/\/+$/, ""),
  }));
}

/** Extracts the host from user input. Removes the port, and brackets an IPv6 address. */
export function hostOf(typed: string): string {
  const text = typed
    .trim()
    .replace(/^[a-z]+:\/\//i, "")
    .replace(/\/.*$/, "");
  const bracketed = /^\[[^\]]*\]/.exec(text)?.[0];
  if (bracketed) return bracketed;
  return text.split(":").length > 2 ? `[${text}]` : text.replace(/:\d*$/, "");
}

/** The command that starts a new member, as in docs/cluster.md, on several lines. */
export function joinCommand(token: string, address: string): string {
  const host = hostOf(address) || "HOST";
  return [
    `CVLAN_JOIN_TOKEN=${shellWord(token)}`,
    "cvlan-api --data-dir /var/lib/cvlan-api",
    "--listen 0.0.0.0:8443 --node-listen 0.0.0.0:8444",
    "--cluster-listen 0.0.0.0:8445",
    `--advertise-api ${shellWord(`https://${host}:8443`)}`,
    `--advertise-node ${shellWord(`https://${host}:8444`)}`,
    `--advertise-cluster ${shellWord(`${host}:8445`)}`,
  ].join(" \\\n  ");
}
