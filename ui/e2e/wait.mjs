/** How the browser tests wait: for a state, with one generous limit. A test never asserts how long that took. */
import { setTimeout as pause } from "node:timers/promises";

/** The limit of every wait, in milliseconds. Only a broken product reaches it, also on a busy machine. */
export const PATIENCE = 60_000;

const POLL_INTERVAL = 50;

/** Calls `check` until it no longer throws, and returns its result. After PATIENCE its error fails the test. */
export async function until(check) {
  const deadline = Date.now() + PATIENCE;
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
