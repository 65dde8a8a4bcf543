import { describe, expect, it } from "vitest";
import type { Member } from "../../api/types";
import { MEMBER } from "../../gen/api";
import { LAG_MAX, LOST_MS, SKEW_ALARM_MS } from "../../gen/constants";
import { alertsOf, alertsSentence, alertsUrgent } from "./alerts";
import { type Box, layoutMembers } from "./layout";
import {
  joinCommand,
  memberPart,
  memberReachability,
  memberSkew,
  otherAddresses,
  promotionRefusal,
  quorumOf,
  quorumSentence,
  quorumWithout,
  removalRefusal,
  skewToLeader,
  skewWords,
  successors,
} from "./model";

const NOW = Date.parse("2026-01-02T03:04:05Z");
const at = (seconds: number) => new Date(NOW + seconds * 1_000).toISOString();

const voter = (id: number, more: Partial<Member> = {}): Member => ({
  ...MEMBER,
  ...{ id: String(id), name: `m${id}`, state: "joined", role: "follower", voter: true, version: "0.1.0" },
  ...{ heardMs: "100", skewMs: "2", behind: "0" },
  ...more,
});
const leader = (more: Partial<Member> = {}) => voter(1, { role: "leader", heardMs: "0", skewMs: "0", ...more });
const learner = (id: number, more: Partial<Member> = {}) => voter(id, { role: "learner", voter: false, ...more });
const lost = (id: number) => voter(id, { heardMs: String(LOST_MS + 1) });
const admitted = (id: number, expiresAt: string): Member => ({
  ...MEMBER,
  ...{ id: String(id), name: `m${id}`, state: "admitted", expiresAt },
});

describe("a member's role", () => {
  it.each<[string, Member]>([
    ["leader", leader()],
    ["voter", voter(2)],
    ["learner", learner(2)],
    ["joining", { ...MEMBER, state: "joined" }],
    ["admitted", admitted(2, at(1))],
    ["expired", admitted(2, at(0))],
  ])("%s", (part, member) => expect(memberPart(member, NOW)).toBe(part));

  it.each<[string, Partial<Member>]>([
    ["own", { id: "1", heardMs: undefined }],
    ["heard", { heardMs: String(LOST_MS) }],
    ["lost", { heardMs: String(LOST_MS + 1) }],
    ["never", { heardMs: undefined }],
  ])("is %s", (heard, more) => expect(memberReachability(voter(2, more), "1")).toBe(heard));

  it("has a skew only while it is reachable", () => {
    expect(memberSkew(voter(2, { skewMs: "-7" }), "1")).toBe(-7);
    expect(memberSkew(voter(2, { skewMs: undefined }), "1")).toBeUndefined();
    expect(memberSkew({ ...lost(2), skewMs: "9000" }, "1")).toBeUndefined();
  });

  it("has the same skew to the leader from every serving member", () => {
    const [first, other] = [leader({ heardMs: "90", skewMs: "40" }), voter(3, { skewMs: "-10" })];
    expect(skewToLeader(other, first, "2")).toBe(-50);
    expect(skewToLeader(voter(2, { skewMs: "0" }), first, "2")).toBe(-40);
    expect(skewToLeader(other, { ...first, heardMs: undefined }, "2")).toBeUndefined();
    expect([skewWords(7_240), skewWords(-12)]).toEqual(["7.2 s ahead", "12 ms behind"]);
  });

  it("may lead where it votes and does not lead yet", () => {
    expect(successors([leader(), voter(2), learner(3), admitted(4, at(9))]).map(({ id }) => id)).toEqual(["2"]);
  });
});

describe("predicted rejections", () => {
  it.each<[string, Member[], string, string | undefined]>([
    ["the only member", [leader()], "1", "only controller"],
    ["the only member that is in", [leader(), admitted(2, at(9))], "1", "only controller"],
    ["a member that never came", [leader(), admitted(2, at(9))], "2", undefined],
    ["the last voter", [leader(), learner(2)], "1", "only voter"],
    ["a member that follows", [leader(), learner(2)], "2", undefined],
    ["one of three", [leader(), voter(2), voter(3)], "1", undefined],
    ["the lost one of three", [leader(), voter(2), lost(3)], "3", undefined],
    ["another one, with one lost", [leader(), voter(2), lost(3)], "2", "only 1 is reachable"],
    ["a member that was removed meanwhile", [leader()], "9", undefined],
  ])("removal of %s", (_, members, id, why) => {
    const refusal = removalRefusal(members, { ...MEMBER, id }, "1");
    if (why) expect(refusal).toContain(why);
    else expect(refusal).toBeUndefined();
  });

  it.each<[string, Member, string | undefined]>([
    ["in step", learner(2), undefined],
    ["far behind", learner(2, { behind: String(LAG_MAX + 1) }), "1,001 log entries"],
    ["unreachable", { ...lost(2), role: "learner", voter: false }, "unreachable"],
  ])("promotion of a member that is %s", (_, member, why) => {
    const refusal = promotionRefusal([leader(), member], member, "1");
    if (why) expect(refusal).toContain(why);
    else expect(refusal).toBeUndefined();
  });
});

describe("the quorum", () => {
  it.each<[string, Member[]]>([
    ["Single controller, no high availability", [leader()]],
    ["Single controller, no high availability", [leader(), admitted(2, at(9))]],
    ["1 of 2 controllers votes; tolerates no failure", [leader(), learner(2)]],
    ["2 of 2 controllers vote; tolerates no failure", [leader(), voter(2)]],
    ["3 of 3 controllers vote; tolerates 1 failure", [leader(), voter(2), voter(3)]],
    ["3 of 4 controllers vote; tolerates 1 failure", [leader(), voter(2), voter(3), learner(4)]],
    ["3 of 3 controllers vote, 1 unreachable; tolerates no failure", [leader(), voter(2), lost(3)]],
    ["5 of 5 controllers vote, 1 unreachable; tolerates 1 failure", [leader(), voter(2), voter(3), voter(4), lost(5)]],
    ["Only 1 of 3 voters is reachable; quorum requires 2", [voter(1), lost(2), lost(3)]],
    ["Only 0 of 1 voters are reachable; quorum requires 1", [lost(2), learner(1)]],
    ["Only 2 of 5 voters are reachable; quorum requires 3", [voter(1), voter(2), lost(3), lost(4), lost(5)]],
  ])("%s", (sentence, members) => expect(quorumSentence(quorumOf(members, "1"))).toBe(sentence));

  it("without one of them", () => {
    const members = [leader(), voter(2), voter(3)];
    expect(quorumSentence(quorumWithout(members, "3", "1"))).toBe("2 of 2 controllers vote; tolerates no failure");
    expect(quorumWithout([leader(), lost(2), voter(3)], "3", "1").spare).toBe(-1);
  });
});

describe("alerts", () => {
  const three = [leader(), voter(2), voter(3)];
  const ahead = String(SKEW_ALARM_MS + 1);
  type More = { role?: string; divergedSeq?: string; warnings?: string[] };
  const expectAlerts = (members: Member[], wanted: string[], more: More = {}) => {
    const titles = alertsOf({ members, memberId: "1", role: "leader", ...more }, NOW);
    expect(titles.map(({ tone, title }) => `${tone}: ${title}`)).toEqual(wanted);
    expect(new Set(titles.map(({ key }) => key)).size).toBe(titles.length);
  };

  it.each<[string, Member[], string[]]>([
    ["one alone", [leader()], []],
    ["three", three, []],
    [
      "at the bounds",
      [leader(), voter(2, { behind: String(LAG_MAX) }), voter(3, { skewMs: String(-SKEW_ALARM_MS) })],
      [],
    ],
    ["two that vote", [leader(), voter(2)], ["warn: The cluster cannot tolerate a voter failure"]],
    [
      "one of three lost",
      [leader(), voter(2), lost(3)],
      ["bad: The cluster cannot tolerate a voter failure", "bad: m3 is unreachable"],
    ],
    ["one of five lost", [leader(), voter(2), voter(3), voter(4), lost(5)], ["bad: m5 is unreachable"]],
    ["a follower lost", [...three, { ...learner(4), heardMs: undefined }], ["warn: m4 is unreachable"]],
    [
      "the majority lost",
      [voter(1), lost(2), lost(3)],
      ["bad: The cluster has lost quorum", "bad: m2 is unreachable", "bad: m3 is unreachable"],
    ],
    ["an election", [voter(1), voter(2), voter(3)], ["bad: There is no leader"]],
    [
      "a leader lost",
      [voter(1), { ...lost(2), role: "leader" }, voter(3)],
      ["bad: There is no leader", "bad: The cluster cannot tolerate a voter failure", "bad: m2 is unreachable"],
    ],
    ["four that vote", [leader(), voter(2), voter(3), voter(4)], ["note: The number of voters is even"]],
    ["one that has just joined", [...three, learner(4, { heardMs: undefined, joinedAt: at(-9) })], []],
    [
      "one that has joined",
      [...three, learner(4, { heardMs: undefined, joinedAt: at(-10) })],
      ["warn: m4 is unreachable"],
    ],
    ["one behind", [leader(), voter(2), voter(3, { behind: String(LAG_MAX + 1) })], ["warn: m3 is behind"]],
    ["a clock", [leader(), voter(2), voter(3, { skewMs: `-${ahead}` })], ["warn: The clock of m3 is wrong"]],
    [
      "its own clock",
      [leader(), voter(2, { skewMs: ahead }), voter(3, { skewMs: ahead })],
      ["warn: The clock of m1 is wrong"],
    ],
    [
      "two clocks, each its way",
      [leader(), voter(2, { skewMs: ahead }), voter(3, { skewMs: `-${ahead}` })],
      ["warn: The clock of m2 is wrong", "warn: The clock of m3 is wrong"],
    ],
    ["the only other clock", [leader(), learner(2, { skewMs: ahead })], ["warn: The clock of m2 is wrong"]],
    ["one expected", [...three, admitted(4, at(60))], ["note: m4 was added but has not joined yet"]],
    ["one that never came", [...three, admitted(4, at(-60))], ["warn: m4 was added but never joined"]],
    ["one coming in", [...three, { ...MEMBER, id: "4", name: "m4", state: "joined" }], []],
    ["an upgrade", [leader(), voter(2), voter(3, { version: "0.2.0" })], ["note: Controllers run 0.1.0 and 0.2.0"]],
    [
      "one that was removed",
      [voter(2, { role: "leader" }), voter(3), voter(4)],
      ["bad: controller 1 is not a cluster member"],
    ],
  ])("%s", (_, members, wanted) => expectAlerts(members, wanted));

  it("list divergence and shutdown first", () => {
    expectAlerts(
      [...three, admitted(4, at(-1))],
      [
        "bad: The state of m1 differs from the leader's",
        "bad: m1 has stopped",
        "warn: m1 has a warning",
        "warn: m4 was added but never joined",
      ],
      { role: "stopped", divergedSeq: "7", warnings: ["a certificate ends"] },
    );
  });

  it("offer a remedy for a missing backup and for the log's time, which has one alert", () => {
    const warnings = ["If the clock is correct, run `cvlanctl log repair-time` to reset the log's time"];
    const status = { members: three, memberId: "1", role: "leader", logAheadSeconds: "7200", backupWarning: "none" };
    expect(alertsOf({ ...status, warnings }, NOW).map(({ remedy }) => remedy)).toEqual(["logTime", "backup"]);
  });

  it.each<[string, Member[], string]>([
    ["a lost voter", [leader(), voter(2), lost(3)], "m3 is unreachable. The cluster cannot tolerate a voter failure."],
    ["a lost follower", [...three, { ...lost(4), voter: false }], ""],
    ["work in progress", [...three, admitted(4, at(60))], ""],
    [
      "many",
      [leader(), lost(2), lost(3), lost(4), lost(5)],
      "m2 is unreachable. m3 is unreachable. m4 is unreachable. 2 more alerts.",
    ],
  ])("that are urgent: %s", (_, members, titles) => {
    const urgent = alertsUrgent({ members, memberId: "1", role: "leader" }, NOW);
    expect(alertsSentence(urgent)).toBe(titles);
  });

  it("include the measurements", () => {
    const status = { memberId: "1", role: "leader", members: [leader(), voter(2), { ...lost(3), heardMs: "34000" }] };
    expect(alertsOf(status, NOW).at(-1)).toMatchObject({
      memberId: "3",
      text: expect.stringMatching(/^Last seen 34 s ago\. /),
    });
    const off = [leader(), voter(2, { skewMs: "9000" }), voter(3, { skewMs: "7200" })];
    expect(alertsOf({ ...status, members: off }, NOW)[0]?.text).toMatch(
      /^It is at least 7\.2 s behind, compared with all others/,
    );
  });
});

describe("the diagram", () => {
  const box: Box = { left: 60, right: 300, top: 60, bottom: 240 };
  it.each([0, 1, 2, 3, 5, 8, 20, 63])("has %s others in its box, apart from each other", (total) => {
    const { leader: centre, others } = layoutMembers(total, box);
    expect(others).toHaveLength(Math.max(2, total));
    const spots = [centre, ...others];
    for (const [index, { x, y }] of spots.entries()) {
      expect(x).toBeGreaterThanOrEqual(box.left - 1e-6);
      expect(x).toBeLessThanOrEqual(box.right + 1e-6);
      expect(y).toBeGreaterThanOrEqual(box.top - 1e-6);
      expect(y).toBeLessThanOrEqual(box.bottom + 1e-6);
      for (const other of spots.slice(index + 1)) expect(Math.hypot(x - other.x, y - other.y)).toBeGreaterThan(6);
    }
  });

  it("keeps positions while the first three members join", () => {
    expect(layoutMembers(0, box)).toEqual(layoutMembers(2, box));
    expect(layoutMembers(1, box)).toEqual(layoutMembers(2, box));
  });

  it("is empty until it has a size", () => {
    const { leader: centre, others } = layoutMembers(3, { left: 60, right: -60, top: 60, bottom: -60 });
    for (const { x, y } of [centre, ...others]) expect([x, y]).toEqual([0, 0]);
  });
});

describe("addresses", () => {
  it("of the alternatives to an unreachable member", () => {
    const members = [leader({ apiUrls: ["https://a"] }), voter(2, { apiUrls: ["https://b", "https://all"] }), voter(3)];
    const gone = { ...lost(4), apiUrls: ["https://d"] };
    expect(otherAddresses({ members: [...members, gone], memberId: "1" })).toEqual([{ name: "m2", url: "https://b" }]);
    expect(otherAddresses({ members: [leader(), gone], memberId: "1" })).toEqual([{ name: "m4", url: "https://d" }]);
  });

  it.each([
    ["", "HOST:8445"],
    ["m2.example", "m2.example:8445"],
    [" m2.example:8445 ", "m2.example:8445"],
    ["https://m2.example:8443/", "m2.example:8445"],
    ["192.0.2.7", "192.0.2.7:8445"],
    ["2001:db8::7", "'[2001:db8::7]:8445'"],
    ["[2001:db8::7]:8445", "'[2001:db8::7]:8445'"],
    ["$(reboot)", "'$(reboot):8445'"],
  ])("with the address “%s”", (typed, address) => {
    const line = joinCommand("cvm_x-y", typed).replaceAll(/ \\\n +/g, " ");
    expect(line).toMatch(/^CVLAN_JOIN_TOKEN=cvm_x-y cvlan-api --data-dir /);
    expect(line.endsWith(` --advertise-cluster ${address}`)).toBe(true);
    expect(line).not.toMatch(/\n|undefined/);
  });
});
