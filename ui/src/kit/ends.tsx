import { splitEnd } from "../lib/format";

/** Truncates in the middle, because long names often differ only at the end. */
export function Ends({ text }: { text: string }) {
  const [start, end] = splitEnd(text);
  return (
    <span className="flex min-w-0">
      <span className="truncate">{start}</span>
      {end && <span className="shrink-0">{end}</span>}
    </span>
  );
}
