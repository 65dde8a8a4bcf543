/** Each state has its own shape, so that colour is not the only cue. */

/** `wait`: pending. `none`: unknown. */
export type Tone = "ok" | "wait" | "warn" | "bad" | "off" | "none";

/** The most severe first. */
const TONES: readonly Tone[] = ["bad", "warn", "wait", "ok", "off", "none"];

export const toneCompare = (a: Tone, b: Tone) => TONES.indexOf(a) - TONES.indexOf(b);

/** Returns true for `bad`, `warn` and `wait`. */
export const toneNeedsAttention = (tone: Tone) => TONES.indexOf(tone) < TONES.indexOf("ok");

export const TONE_TEXT: Readonly<Record<Tone, string>> = {
  ok: "",
  wait: "text-accent",
  warn: "text-warn",
  bad: "text-bad",
  off: "text-muted",
  none: "text-muted",
};

const SHAPES: Readonly<Record<Tone, React.ReactNode>> = {
  ok: (
    <>
      <circle cx="7" cy="7" r="6" className="fill-glow/20" />
      <circle cx="7" cy="7" r="3.6" className="fill-glow" />
    </>
  ),
  wait: (
    <g fill="none" className="stroke-accent" strokeWidth="1.6" strokeLinecap="round">
      <circle cx="7" cy="7" r="5" />
      <path d="M7 4.4V7l1.8 1.2" strokeWidth="1.4" />
    </g>
  ),
  warn: (
    <>
      <path d="M7 .9 13.1 7 7 13.1.9 7z" className="fill-warn" />
      <path d="M7 4.2v3.3M7 9.6h.01" className="stroke-panel" strokeWidth="1.4" strokeLinecap="round" />
    </>
  ),
  bad: (
    <>
      <path d="M7 1.3 13.3 12.5H.7z" className="fill-bad" />
      <path d="M7 5.3v3.2M7 10.4h.01" className="stroke-panel" strokeWidth="1.5" strokeLinecap="round" />
    </>
  ),
  off: <circle cx="7" cy="7" r="3.8" fill="none" className="stroke-edge" strokeWidth="1.6" />,
  none: <circle cx="7" cy="7" r="3.8" fill="none" className="stroke-edge" strokeWidth="1.4" strokeDasharray="2 2" />,
};

/** For use inside an SVG; 14 pixels wide. */
export const StateShape = ({ tone }: { tone: Tone }) => SHAPES[tone];

interface StateMarkProps {
  tone: Tone;
  /** Required if there is no adjacent text. */
  label?: string | undefined;
  className?: string;
}

export function StateMark({ tone, label, className = "" }: StateMarkProps) {
  const shape = (
    <svg viewBox="0 0 14 14" className={`size-3.5 shrink-0 ${className}`} aria-hidden="true">
      {SHAPES[tone]}
    </svg>
  );
  if (!label) return shape;
  return (
    <span role="img" aria-label={label} title={label}>
      {shape}
    </span>
  );
}

/** A warning below the row that it concerns. */
export const RowWarning = ({ children }: { children: React.ReactNode }) => (
  <span className="flex basis-full gap-1.5 py-0.5 text-sm text-warn">
    <StateMark tone="warn" className="mt-0.75" />
    <span className="min-w-0 wrap-anywhere first-letter:uppercase">{children}</span>
  </span>
);
