import { useEffect, useEffectEvent, useState } from "react";
import { BUCKETS, type Histogram } from "./api";
import { axisLabels, barHeights, positionOf, timeLabel, timeOfPosition } from "./model";

/** The keyboard loads a moment after this pause. A pointer loads one only when it is released. */
const DEBOUNCE_MS = 350;
const AXIS_LABELS = 6;

interface SliderProps {
  histogram: Histogram;
  /** Undefined for the present, here and below. */
  time: number | undefined;
  /** Called on every movement. */
  onMove: (time: number | undefined) => void;
  onSettle: () => void;
}

/** A native range input on top of the histogram of changes. */
export function TimeSlider({ histogram, time, onMove, onSettle }: SliderProps) {
  const [moves, setMoves] = useState(0);
  const [isHeld, setHeld] = useState(false);
  const settle = useEffectEvent(() => {
    setMoves(0);
    onSettle();
  });
  useEffect(() => {
    if (moves === 0 || isHeld) return;
    const timer = setTimeout(settle, DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [moves, isHeld]);
  useEffect(() => {
    if (!isHeld) return;
    const stop = new AbortController();
    // The pointer may be released outside the input.
    for (const type of ["pointerup", "pointercancel"]) {
      window.addEventListener(type, () => setHeld(false), { signal: stop.signal });
    }
    return () => stop.abort();
  }, [isHeld]);
  const position = positionOf(time, histogram, BUCKETS);
  const heights = barHeights(histogram.counts);
  const bars = (from: number, to: number) =>
    heights
      .map((height, at) => (height > 0 && at >= from && at < to ? `M${at + 0.15} 1v${-height}h.7V1z` : ""))
      .join("");
  return (
    <div className="min-w-0 flex-1">
      <div className="relative h-10">
        <svg
          viewBox={`0 0 ${BUCKETS} 1`}
          preserveAspectRatio="none"
          aria-hidden="true"
          className="absolute top-0.5 left-2 h-7.5 w-[calc(100%-1rem)] border-b border-on-solid/60 fill-on-solid"
        >
          <path d={bars(0, position)} />
          <path d={bars(position, BUCKETS)} opacity="0.5" />
        </svg>
        <input
          type="range"
          aria-label="Time"
          aria-valuetext={time === undefined ? "now" : timeLabel(time, Date.now())}
          min={0}
          max={BUCKETS}
          value={position}
          className="scrubber absolute inset-0"
          onPointerDown={() => setHeld(true)}
          onChange={({ target }) => {
            setMoves(moves + 1);
            onMove(timeOfPosition(target.valueAsNumber, histogram, BUCKETS));
          }}
        />
      </div>
      <div aria-hidden="true" className="num relative mx-2 grid auto-cols-fr grid-flow-col text-2xs whitespace-nowrap">
        {axisLabels(histogram, AXIS_LABELS).map((label, at) => (
          // biome-ignore lint/suspicious/noArrayIndexKey: the labels keep their order
          <span key={at} className="w-0 phone:even:invisible">
            {label}
          </span>
        ))}
        <span className="absolute right-0">now</span>
      </div>
    </div>
  );
}
