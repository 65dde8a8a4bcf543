/** The past moment that the web UI shows. While there is one, every read carries it as `at`. */
import { storeCreate } from "../lib/store";

export interface Past {
  /** As in the URL: an event number, a time or an age. */
  text: string;
  /** The event that `text` resolved to. */
  seq: number;
  time: string;
}

export const pastShown = storeCreate<Past | undefined>(undefined);

/** A page is mounted again for each moment, so its components need no subscription. */
export const isPast = () => pastShown.get() !== undefined;

/** Names the event and the time, so that an age does not drift between reads. */
export const atOf = (past: Past | undefined) => (past ? `${past.seq}@${past.time}` : "");

export const pathAt = (path: string, at: string) =>
  `${path}${path.includes("?") ? "&" : "?"}at=${encodeURIComponent(at)}`;
