import type { QrDrawing } from "../lib/qr";

/** The quiet zone, in modules. */
const MARGIN = 4;
/** Pixels per module, if it fits. */
const SCALE = 4;

/** Dark on light in both colour schemes, so that cameras can read it. */
export function QrCode({ drawing: { size, path }, label }: { drawing: QrDrawing; label: string }) {
  const side = size + 2 * MARGIN;
  return (
    <svg
      role="img"
      aria-label={label}
      viewBox={`${-MARGIN} ${-MARGIN} ${side} ${side}`}
      width={side * SCALE}
      shapeRendering="crispEdges"
      className="h-auto max-h-[calc(92dvh-8rem)] max-w-full"
    >
      <rect x={-MARGIN} y={-MARGIN} width={side} height={side} fill="#fff" />
      <path d={path} fill="#000" />
    </svg>
  );
}
