import { describe, expect, it } from "vitest";
import { Problem } from "../api/problem";
import { draftRebase, draftSave } from "./draft";

interface Thing {
  revision: number;
  name: string;
  note: string;
}

/** A fake controller with one resource, and concurrent changes before each write. */
function controller(others: Partial<Thing>[]) {
  const start: Thing = { revision: 1, name: "web", note: "old" };
  let now = start;
  const change = (fields: Partial<Thing>) => {
    now = { ...now, ...fields, revision: now.revision + 1 };
  };
  const editing = {
    draftOf: ({ name, note }: Thing) => ({ name, note }),
    tidy: (typed: { name: string; note: string }) => typed,
    read: async () => now,
    save: async (base: Thing, draft: { name: string; note: string }) => {
      const other = others.shift();
      if (other) change(other);
      if (base.revision !== now.revision) throw new Problem(412, "revision_mismatch", "It changed", "");
      change(draft);
    },
  };
  return { start, editing, now: () => now };
}

describe("draftSave", () => {
  it.each<[string, Partial<Thing>[], string[] | undefined, string]>([
    ["no other write", [], undefined, "new"],
    ["another part of the thing changed", [{}, {}], undefined, "new"],
    ["another field changed", [{ name: "www" }], ["name"], "old"],
    ["the same field changed", [{ note: "theirs" }], ["note"], "theirs"],
    ["another user wrote the same text", [{ note: "new" }], undefined, "new"],
  ])("%s", async (_, others, fields, note) => {
    const { start, editing, now } = controller(others);
    const conflict = await draftSave(editing, start, { name: "web", note: "new" });
    expect(conflict?.fields).toEqual(fields);
    expect(now().note).toBe(note);
  });

  it("gives up on a resource that keeps changing", async () => {
    const { start, editing } = controller(Array.from({ length: 50 }, () => ({})));
    await expect(draftSave(editing, start, { name: "web", note: "new" })).rejects.toMatchObject({ status: 412 });
  });
});

it("draftRebase keeps the input, and takes over every other field", () => {
  const before = { name: "web", note: "old", tags: "a" };
  const typed = { name: "web", note: "mine", tags: "a" };
  expect(draftRebase(before, typed, { name: "www", note: "theirs", tags: "b" })).toEqual({
    name: "www",
    note: "mine",
    tags: "b",
  });
});
