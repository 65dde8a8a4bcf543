import { useStore } from "../../lib/store";
import { live } from "../../live/live";
import { sentenceText } from "./sentence";

/** Events that are younger are read out. */
export const NEWS_MS = 10_000;

/** Tells screen readers the newest event, on every page. */
export function News() {
  const { events } = useStore(live, (value) => value);
  const last = events.at(-1);
  const fresh = last?.time !== undefined && Date.now() - Date.parse(last.time) < NEWS_MS;
  return (
    <p role="status" className="visible sr-only">
      {last && fresh && last.sentence?.tone !== "quiet" ? sentenceText(last) : ""}
    </p>
  );
}
