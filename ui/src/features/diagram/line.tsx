/** A line in a diagram with its label, and the legend. No meaning depends on colour alone. */
import type { ReactNode } from "react";
import type { Edge, Line } from "./layout";
import { FOCUS_RING, labelWidth, type Sizes } from "./sizes";

const TONES = {
  accent: { line: "stroke-accent", label: "fill-panel stroke-accent/60", text: "fill-text", opacity: 0.68 },
  bad: { line: "stroke-bad", label: "fill-bad-wash stroke-bad/60", text: "fill-bad", opacity: 0.9 },
  ok: { line: "stroke-ok", label: "fill-ok-wash stroke-ok/60", text: "fill-ok", opacity: 0.9 },
  quiet: { line: "stroke-edge", label: "fill-panel stroke-edge/55", text: "fill-muted", opacity: 0.45 },
};

export interface LineStyle {
  tone: keyof typeof TONES;
  /** Dashed, and ends in a cross. */
  isBlocked?: boolean;
  /** Dotted: it holds for only some members. */
  isPartial?: boolean;
}

export type LineLook = LineStyle & { text: string };

export const ALLOWED: LineStyle = { tone: "accent" };
export const DENIED: LineStyle = { tone: "bad", isBlocked: true };

function dashesOf({ isBlocked, isPartial }: LineStyle, thickness: number) {
  if (!isPartial) return { strokeWidth: thickness, strokeDasharray: isBlocked ? "6 4" : undefined };
  const dot = Math.max(2.4, thickness);
  return { strokeWidth: dot, strokeDasharray: `0 ${dot + 3}`, strokeLinecap: "round" as const };
}

interface LineProps {
  line: Line<Edge>;
  look: LineLook;
  sizes: Sizes;
  emphasis: "plain" | "lit" | "dimmed" | "faded";
  isSelected: boolean;
}

export function LineShape({ line: { fromY, toY, thickness }, look, sizes, emphasis, isSelected }: LineProps) {
  const tone = TONES[look.tone];
  const end = sizes.width - sizes.box;
  const width = labelWidth(look.text, sizes);
  const labelX = end - sizes.arrow - width;
  const curveEnd = Math.max(sizes.box, end - sizes.arrow - sizes.label);
  const bend = (sizes.box + curveEnd) / 2;
  const path = `M${sizes.box} ${fromY}C${bend} ${fromY} ${bend} ${toY} ${curveEnd} ${toY}H${labelX + 4}`;
  return (
    <>
      <g fill="none" className={tone.line}>
        <path d={path} stroke="transparent" strokeWidth="12" />
        <path
          d={path}
          {...dashesOf(look, thickness)}
          opacity={{ plain: tone.opacity, lit: 1, dimmed: 0.6 * tone.opacity, faded: 0.14 }[emphasis]}
        />
        <LineEnd x={end} y={toY} length={sizes.arrow} look={look} />
      </g>
      <rect
        x={labelX}
        y={toY - 10}
        width={width}
        height="20"
        rx="10"
        strokeWidth={isSelected ? 3 : 1}
        strokeDasharray={look.isPartial && !isSelected ? "2 2" : undefined}
        className={`${tone.label} ${FOCUS_RING}`}
      />
      <text x={labelX + width / 2} y={toY + 4} textAnchor="middle" className={`text-2xs font-medium ${tone.text}`}>
        {look.text}
      </text>
    </>
  );
}

function LineEnd({ x, y, length, look }: { x: number; y: number; length: number; look: LineStyle }) {
  const cross = `M${x - length / 2 - 3.5} ${y - 3.5}l7 7m0-7-7 7`;
  const arrow = `M${x - length} ${y}H${x - 2}m-4-4 4 4-4 4`;
  return <path d={look.isBlocked ? cross : arrow} strokeWidth="1.6" strokeLinecap="round" strokeLinejoin="round" />;
}

export function Legend({ entries, children }: { entries: Readonly<Record<string, LineStyle>>; children: ReactNode }) {
  return (
    <p className="flex flex-wrap justify-center gap-x-5 text-center text-xs text-muted">
      {Object.entries(entries).map(([name, look]) => (
        <span key={name} className="flex items-center gap-1.5">
          <svg width="32" height="12" fill="none" aria-hidden="true" className={TONES[look.tone].line}>
            <path d="M2 6h18" {...dashesOf(look, 1.6)} />
            <LineEnd x={32} y={6} length={12} look={look} />
          </svg>
          {name}
        </span>
      ))}
      <span>{children}</span>
    </p>
  );
}
