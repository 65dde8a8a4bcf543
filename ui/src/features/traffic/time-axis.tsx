/** Connections over time. The bars are links with one tab stop, and the arrow keys move between them. */
import { type KeyboardEvent, useRef, useState } from "react";
import { count } from "../../lib/format";
import { useSize } from "../../lib/hooks";
import type { Period } from "../../lib/period";
import { type Axis, barText, periodOf, type Span, ticksOf } from "./periods";

/** Pixels. Allowed connections rise from the baseline and denied ones hang from it, so colour is not the only cue. */
const BASELINE = 72;
const BOTTOM = 104;
const HEIGHT = 124;
const PADDING = 4;
const SIZE_MIN = 3;
const TICK_DISTANCE_MIN = 72;
const LABEL_MARGIN = 20;

export function TimeAxis({ axis, href }: { axis: Axis; href: (period: Period) => string }) {
  const { range, bars, gaps, unrecorded } = axis;
  const frame = useRef<HTMLDivElement>(null);
  const { width } = useSize(frame);
  const [activeStart, setActiveStart] = useState<number>();
  const active = bars.find(({ start }) => start === activeStart);

  const xOf = (time: number) => ((time - range.start) / (range.end - range.start)) * width;
  const columnOf = ({ start, end }: Span, inset = 0) => ({
    x: Math.min(xOf(start) + inset, width - SIZE_MIN),
    width: Math.max(SIZE_MIN, xOf(end) - xOf(start) - 2 * inset),
  });
  const shadeOf = (spans: Span[]) =>
    spans
      .map((span) => columnOf(span))
      .map((column) => `M${column.x} 0h${column.width}V${BOTTOM}H${column.x}z`)
      .join("");
  // Each verdict has its own scale, because denials are few.
  const allowedMax = Math.max(0, ...bars.map(({ allowed }) => allowed));
  const deniedMax = Math.max(0, ...bars.map(({ denied }) => denied));
  return (
    <div className="grid grid-cols-1 gap-1 px-4 py-3 text-xs text-muted">
      <div ref={frame} role="toolbar" aria-label="Connections over time" onKeyDown={moveFocus}>
        <svg role="presentation" width="100%" height={HEIGHT} className="overflow-visible">
          <path d={shadeOf(unrecorded)} className="fill-edge/20" />
          <path d={shadeOf(gaps)} className="fill-warn/25" />
          {ticksOf(range, width / TICK_DISTANCE_MIN).map(({ time, text }) => (
            <g key={time}>
              <path d={`M${xOf(time)} 0V${BOTTOM + PADDING}`} className="stroke-line" />
              <text
                x={Math.max(LABEL_MARGIN, Math.min(xOf(time), width - LABEL_MARGIN))}
                y={HEIGHT - PADDING}
                textAnchor="middle"
                className="fill-muted"
              >
                {text}
              </text>
            </g>
          ))}
          <path d={`M0 ${BASELINE}H${width}`} className="stroke-edge" />
          {bars.map((bar) => {
            const allowed = heightOf(bar.allowed, allowedMax, BASELINE);
            const denied = heightOf(bar.denied, deniedMax, BOTTOM - BASELINE);
            const activate = () => setActiveStart(bar.start);
            return (
              <a
                key={bar.start}
                href={href(periodOf(bar))}
                aria-label={barText(bar)}
                tabIndex={bar === (active ?? bars.at(-1)) ? 0 : -1}
                onFocus={activate}
                onPointerEnter={activate}
              >
                <rect
                  {...columnOf(bar)}
                  height={BOTTOM}
                  className={bar === active ? "fill-accent/15" : "fill-transparent"}
                />
                <rect {...columnOf(bar, 1)} y={BASELINE - allowed} height={allowed} className="fill-accent" />
                <rect {...columnOf(bar, 1)} y={BASELINE + 1} height={denied} className="fill-bad" />
              </a>
            );
          })}
        </svg>
      </div>
      <p className="flex flex-wrap justify-center gap-x-5">
        <Swatch colour="bg-accent" text={`allowed (above), peak ${count(allowedMax)}`} />
        <Swatch colour="bg-bad" text={`denied (below), peak ${count(deniedMax)}`} />
        {gaps.length > 0 && <Swatch colour="bg-warn/25" text="incomplete records" />}
        {unrecorded.length > 0 && <Swatch colour="bg-edge/20" text="before recording" />}
      </p>
      {bars.length > 0 && (
        <p className="text-center">
          {active ? barText(active) : "Select a bar to narrow the time. Arrow keys move between bars."}
        </p>
      )}
    </div>
  );
}

const heightOf = (value: number, max: number, space: number) =>
  value === 0 ? 0 : Math.max(SIZE_MIN, (value / max) * (space - PADDING));

function moveFocus(event: KeyboardEvent) {
  const links = [...event.currentTarget.querySelectorAll("a")];
  const at = links.findIndex((link) => link.matches(":focus"));
  const next = { ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: links.length - 1 }[event.key];
  // With a modifier, the arrow keys move through the browser's history.
  if (next === undefined || event.altKey || event.metaKey) return;
  event.preventDefault();
  links[next]?.focus();
}

const Swatch = ({ colour, text }: { colour: string; text: string }) => (
  <span className="flex items-center gap-1.5">
    <span className={`size-2.5 rounded-xs ${colour}`} />
    {text}
  </span>
);
