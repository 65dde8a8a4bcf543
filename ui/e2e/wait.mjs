/** Browser tests wait for a state, with one generous timeout. They never assert a duration. */
import { setTimeout as pause } from "node:timers/promises";

/** Only a broken product reaches this timeout, even on a busy machine. */
export const WAIT_TIMEOUT_MS = 60_000;

const POLL_INTERVAL = 50;

/** Calls `check` until it stops throwing, and returns its result. After WAIT_TIMEOUT_MS its error fails the test. */
export async function until(check) {
  const deadline = Date.now() + WAIT_TIMEOUT_MS;
  for (;;) {
    // The last check starts after the deadline, so a pause during a check cannot end the wait.
    const isLast = Date.now() > deadline;
    try {
      return await check();
    } catch (error) {
      if (isLast) throw error;
    }
    await pause(POLL_INTERVAL);
  }
}
