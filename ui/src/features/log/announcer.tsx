import { useStore } from "../../lib/store";
import { live } from "../../live/live";
import { sentenceText } from "./sentence";

/** Maximum age of an announced event. */
export const RECENT_MS = 10_000;

/** Announces the newest event to screen readers, on every page. */
export function EventAnnouncer() {
  const { events } = useStore(live, (value) => value);
  const last = events.at(-1);
  const fresh = last?.time !== undefined && Date.now() - Date.parse(last.time) < RECENT_MS;
  return (
    <p role="status" className="visible sr-only">
      {last && fresh && last.sentence?.tone !== "quiet" ? sentenceText(last) : ""}
    </p>
  );
}
