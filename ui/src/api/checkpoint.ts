/**
 * A checkpoint, `EPOCH.SEQ`, is a position in the log. Every response has one, and every read sends the newest. This
 * gives monotonic reads and read-your-writes on any cluster member.
 */

export interface Checkpoint {
  /** Identifies the log: 32 hex digits. */
  epoch: string;
  seq: number;
}

export function checkpointParse(text: string | null | undefined): Checkpoint | undefined {
  const match = /^([0-9a-f]{32})\.(\d{1,16})$/.exec(text ?? "");
  return match?.[1] && match[2] ? { epoch: match[1], seq: Number(match[2]) } : undefined;
}

/** The later of the two. Another epoch means another log, such as that of a restored cluster, and counts as later. */
export function checkpointLater(seen: Checkpoint | undefined, next: Checkpoint | undefined): Checkpoint | undefined {
  if (!next) return seen;
  if (!seen || seen.epoch !== next.epoch || next.seq > seen.seq) return next;
  return seen;
}

let newest: Checkpoint | undefined;
let logs = 0;

export const checkpointNewest = () => newest;

/** Changes when responses come from a different log, which invalidates all cached data. */
export const checkpointLog = () => logs;

/** Call this when the controller rejects the checkpoint because its log was replaced or truncated. */
export function checkpointForget(): void {
  newest = undefined;
  logs += 1;
}

export function checkpointSeen(next: Checkpoint | undefined): void {
  if (newest && next && newest.epoch !== next.epoch) logs += 1;
  newest = checkpointLater(newest, next);
}
