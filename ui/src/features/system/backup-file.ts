/** Reads a backup, in the format of core/src/log/backup.rs. */
import { Problem } from "../../api/problem";
import { PRESENT, request } from "../../api/session";
import * as api from "../../gen/api";

export interface Backup {
  name: string;
  content: Blob;
  /** A majority of the voters has signed it. */
  isSigned: boolean;
}

/** The length and the checksum before each record. */
const HEADER_BYTES = 8;
/** The tag of `BackupRecord.end`. */
const END_TAG = 0x1a;
/** That record has a tag, a length, and two numbers with their tags. */
const END_BYTES_MAX = 24;

/** Returns true if the file ends with its last record. A proxy can turn an aborted response into a short one. */
export async function backupIsComplete(content: Blob): Promise<boolean> {
  const tail = new DataView(await content.slice(-(HEADER_BYTES + END_BYTES_MAX)).arrayBuffer());
  for (let length = 2; HEADER_BYTES + length <= tail.byteLength; length += 1) {
    const start = tail.byteLength - length;
    const isEnd = tail.getUint8(start) === END_TAG && tail.getUint8(start + 1) === length - 2;
    if (isEnd && tail.getUint32(start - HEADER_BYTES, true) === length) return true;
  }
  return false;
}

export async function backupRead(): Promise<Backup> {
  const response = await request("GET", api.backupGet.path, { ...PRESENT, accept: "*/*" });
  const content = await response.blob().catch(() => undefined);
  if (!content || !(await backupIsComplete(content))) {
    const detail = "No file was saved. Check the connection and this computer's free disk space, then try again.";
    throw new Problem(0, "backup_interrupted", "The download was interrupted", detail);
  }

  const time = new Date().toISOString().replace(/[-:]|\.\d+/g, "");
  return { name: `cvlan-${time}.cvbackup`, content, isSigned: !response.headers.has("Cvlan-No-Majority") };
}
