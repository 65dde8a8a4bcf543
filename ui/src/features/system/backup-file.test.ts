import { expect, it } from "vitest";
import { backupIsComplete } from "./backup-file";

const record = (...body: number[]) => [body.length, 0, 0, 0, 9, 9, 9, 9, ...body];
const LARGEST = [...Array<number>(9).fill(0xff), 1];

it.each([
  ["small numbers", record(0x1a, 4, 0x08, 1, 0x10, 2)],
  ["the largest numbers", record(0x1a, 22, 0x08, ...LARGEST, 0x10, ...LARGEST)],
])("a backup whose last record has %s is complete only with its last byte", async (_, end) => {
  const file = new Uint8Array([...new TextEncoder().encode("CVLANBAK\x01"), ...record(0x12, 2, 0x1a, 0), ...end]);
  for (let length = 0; length <= file.length; length += 1) {
    expect(await backupIsComplete(new Blob([file.slice(0, length)])), `${length} bytes`).toBe(length === file.length);
  }
});
