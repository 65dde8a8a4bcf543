import { useRef } from "react";
import type { Cvlan } from "../../api/types";
import { plural } from "../../lib/format";
import { useSize } from "../../lib/hooks";
import { Boxes } from "./boxes";
import { pathWithout } from "./failure";
import { networkLayout } from "./layout";
import { LineKey, Lines } from "./lines";
import type { Path } from "./path";
import type { Paths } from "./paths";
import { selectPaths } from "./selection";

/** Pixels around the boxes, for the ring of a selected box. */
const MARGIN = 6;

interface DiagramProps {
  cvlan: Cvlan;
  paths: Paths;
  /** The hop whose failure is simulated, or "". */
  failedKey: string;
  /** Returns the URL that simulates a hop's failure. */
  hrefOf: (key: string) => string;
}

/** A click on a vrouter or a machine simulates its failure. */
export function NetworkDiagram({ cvlan, paths, failedKey, hrefOf }: DiagramProps) {
  const container = useRef<HTMLDivElement>(null);
  const { width } = useSize(container);
  const chosen = selectPaths(paths.egress, failedKey);
  const layout =
    paths.ingress.length + chosen.length > 0 ? networkLayout(paths.ingress, chosen, width - 2 * MARGIN) : undefined;
  const more = paths.egress.length - chosen.length;
  const after = (path: Path) => pathWithout(path, failedKey);
  const drawn = { ingress: paths.ingress.map(after), egress: chosen.map(after), all: paths.egress.map(after) };
  return (
    <div ref={container} className="empty:absolute empty:inset-x-0 phone:hidden">
      {layout && (
        <figure>
          <svg width={width} height={layout.height + 2 * MARGIN} className="block">
            <title>{`Gateway and routes of ${cvlan.name}`}</title>
            <g transform={`translate(${MARGIN} ${MARGIN})`}>
              <Lines layout={layout} {...drawn} />
              <Boxes {...{ cvlan, layout, failedKey, hrefOf }} {...drawn} />
            </g>
          </svg>
          <figcaption className="flex flex-wrap justify-center gap-x-6 gap-y-1 pt-2 text-xs text-muted">
            <LineKey hopState="active">active</LineKey>
            <LineKey hopState="standby">standby</LineKey>
            <LineKey hopState="broken">down</LineKey>
            {more > 0 && <span>The list below has {plural(more, "more route")}</span>}
          </figcaption>
        </figure>
      )}
    </div>
  );
}
