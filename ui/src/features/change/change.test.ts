import { describe, expect, it } from "vitest";
import { CHANGE_NOTE } from "../../gen/api";
import type { Change } from "../../gen/cvlan/v1/history";
import { event, TENANT_ID } from "../fixtures";
import { CHANGES_MAX, changeAfter, feedCreate, PAGES_MAX, type Read } from "./feed";
import { fieldsShown, notesSplit, pendingFold, resourceFilled, searchParse, undoOf } from "./model";

/** A log whose matching commands are `seqs`. One request scans at most `reach` events, as a search does. */
function logOf(seqs: number[], head: number, reach = Number.POSITIVE_INFINITY) {
  const log = { seqs, head, requests: 0, pending: 0, fails: false };
  const read: Read = async ({ cursor, since = "0", until, limit }) => {
    log.requests += 1;
    if (log.fails) throw new Error("unreachable");
    const from = Number(cursor || until || log.head);
    const floor = Math.max(Number(since), from - reach);
    const all = log.seqs.filter((seq) => seq <= from && seq > floor).toSorted((a, b) => b - a);
    const items = all.slice(0, Number(limit)).map((seq) => {
      return { firstSeq: `${seq}`, lastSeq: `${seq}`, ...(seq === log.pending && { confirmBy: "soon" }) } as Change;
    });
    return { items, nextCursor: String(all[items.length] ?? (floor > Number(since) ? floor : "")) };
  };
  const feed = (size: number) => {
    const made = feedCreate(read, () => log.head, size);
    return { ...made, seqs: () => made.state.get().items.map(({ firstSeq }) => Number(firstSeq)) };
  };
  const append = (...more: number[]) => Object.assign(log, { seqs: [...log.seqs, ...more], head: Math.max(...more) });
  return { log, read, feed, append };
}

const range = (from: number, to: number) => Array.from({ length: to - from + 1 }, (_, at) => from + at);

describe("the feed of changes", () => {
  it("follows cursors through empty pages to the start of the log", async () => {
    const feed = logOf([3, 950], 1_000, 100).feed(10);
    await feed.more();
    expect(feed.seqs()).toEqual([950, 3]);
    expect(feed.state.get()).toMatchObject({ cursor: "", isLoading: false });
  });

  it("pauses a long search, and continues where it stopped", async () => {
    const { log, feed: create } = logOf([5], PAGES_MAX * 15, 10);
    const feed = create(10);
    await feed.more();
    expect([log.requests, feed.seqs(), feed.state.get().isLoading]).toEqual([PAGES_MAX, [], false]);
    await feed.more();
    expect(feed.seqs()).toEqual([5]);
  });

  it("adds new changes once, also while older ones load", async () => {
    const { feed: create, append } = logOf(range(1, 5), 5);
    const feed = create(2);
    await feed.more();
    append(6);
    await Promise.all([feed.more(), feed.refresh(), feed.refresh()]);
    expect(feed.seqs()).toEqual([6, 5, 4, 3, 2]);
  });

  it("does not search the whole log again for a new event", async () => {
    const { log, feed: create, append } = logOf([], 1_000, 100);
    const feed = create(10);
    await feed.more();
    log.requests = 0;
    append(1_001);
    await feed.refresh();
    expect([feed.seqs(), log.requests]).toEqual([[1_001], 1]);
  });

  it("leaves no gap after more new changes than one page holds", async () => {
    const { feed: create, append } = logOf([1, 2], 2);
    const feed = create(2);
    await feed.more();
    append(3, 4, 5);
    await feed.refresh();
    await feed.more();
    expect(feed.seqs()).toEqual([5, 4, 3, 2]);
  });

  it("reads a pending change again", async () => {
    const { log, feed: create, append } = logOf([1, 2, 3], 3);
    const feed = create(10);
    log.pending = 2;
    await feed.more();
    log.pending = 0;
    append(4);
    await feed.refresh();
    expect(feed.seqs()).toEqual([4, 3, 2, 1]);
    expect(feed.state.get().items.filter(({ confirmBy }) => confirmBy)).toEqual([]);
  });

  it("keeps its changes after an error, and is bounded", async () => {
    const { log, feed: create } = logOf(range(1, CHANGES_MAX * 2), CHANGES_MAX * 2);
    const feed = create(CHANGES_MAX / 2);
    await feed.more();
    log.fails = true;
    await feed.more();
    expect(feed.state.get()).toMatchObject({ error: new Error("unreachable"), isLoading: false });
    log.fails = false;
    await feed.more();
    await feed.more();
    expect([feed.seqs().length, feed.state.get().error]).toEqual([CHANGES_MAX, undefined]);
  });
});

it.each<[string, number[], number | undefined]>([
  ["among many", range(1, 5_000), 101],
  ["after a long silence", [50, ...range(900_000, 901_000)], 900_000],
  ["at the end of the log", [1_000_000], 1_000_000],
  ["that does not exist", [50, 100], undefined],
])("the next change %s", async (_, seqs, expected) => {
  const found = await changeAfter(logOf(seqs, 1_000_000).read, 100, 1_000_000);
  expect(found && Number(found.firstSeq)).toBe(expected);
});

it("a search may name a day", () => {
  const midnight = (day: number) => new Date(2026, 11, day).getTime();
  const parse = (text: string) => searchParse(text, midnight(22) + 1_000);
  expect(parse(" mara  deleted ")).toEqual({ q: "mara deleted" });
  expect(parse("Yesterday mara")).toEqual({ q: "mara", since: midnight(21) - 1, until: midnight(22) - 1 });
  expect(parse("db 2026-12-03")).toEqual({ q: "db", since: midnight(3) - 1, until: midnight(4) - 1 });
  expect(parse("Monday")).toEqual(parse("yesterday"));
  expect(parse("tuesday")).toEqual(parse("2026-12-15"));
  expect(parse("today")).toEqual({ q: "", since: midnight(22) - 1 });
  for (const text of ["2026-02-31", "2027-01-01"]) expect(parse(text)).toEqual({ q: text });
});

it.each([
  ["node", "delete", "Restore"],
  ["rule", "create", "Revert"],
  ["user", "update", "Revert"],
  ["user", "delete", undefined],
  ["token", "delete", undefined],
  ["site", "delete", undefined],
  ["api_key", "create", "Revert"],
])("a %s after %s offers %s", (kind, action, verb) => {
  expect(undoOf(resourceFilled({ kind, action }))).toBe(verb);
});

it("notes about certificates are not left out", () => {
  const notes = ["grants_certificates", "certificate_warning", "kept"].map((code) => ({ ...CHANGE_NOTE, code }));
  expect(notesSplit(notes)).toEqual({ certificates: notes.slice(0, 2), leftOut: [notes[2]], undone: [], caveats: [] });
});

it("only an update shows keys and default values", () => {
  const fields = Object.entries({ key: "a2V5", status: "active", throughGateway: "false", tags: "db" }).map(
    ([field, value]) => ({ field, before: [value], after: [], isSet: false }),
  );
  const shown = (action: string) => fieldsShown(resourceFilled({ action, fields })).map(({ field }) => field);
  expect(shown("delete")).toEqual(["tags"]);
  expect(shown("update")).toHaveLength(4);
});

it.each([
  ["pending", TENANT_ID, undefined],
  ["confirmed", TENANT_ID, undefined],
  ["rolledBack", TENANT_ID, undefined],
  ["reverted", TENANT_ID, []],
  ["pending", "another", []],
])("pending changes after the event %s of %s", (verb, tenantId, expected) => {
  const scope = { args: [TENANT_ID], complete: true };
  expect(pendingFold([], event(7, { change: { [verb]: {} } }, { tenantId }), scope)).toEqual(expected);
});

it.each([
  ["update", [], ["true"], ["enabled"], ["disabled"]],
  ["update", ["true"], [], ["disabled"], ["enabled"]],
  ["create", [], ["true"], [], ["disabled"]],
])("a rule's switch is shown as its state: %s from %j to %j", (action, before, after, ...expected) => {
  const [shown] = fieldsShown(
    resourceFilled({ kind: "rule", action, fields: [{ field: "disabled", before, after, isSet: false }] }),
  );
  expect([shown?.field, shown?.before, shown?.after]).toEqual(["state", ...expected]);
});
