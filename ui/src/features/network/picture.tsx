import { useRef } from "react";
import type { Cvlan } from "../../api/types";
import { plural } from "../../lib/format";
import { useSize } from "../../lib/hooks";
import { Boxes } from "./boxes";
import { waysChosen } from "./chosen";
import { wayWithout } from "./failure";
import { networkLayout } from "./layout";
import { LineKey, Lines } from "./lines";
import type { Way } from "./way";
import type { Ways } from "./ways";

/** Pixels around the boxes, for the ring of a selected box. */
const MARGIN = 6;

interface PictureProps {
  cvlan: Cvlan;
  ways: Ways;
  /** The key of the carrier that fails in the picture; "" for none. */
  asked: string;
  /** The address of the page with the failure of this carrier. */
  hrefOf: (key: string) => string;
}

/** Which way packets come in and go out. A click on a vrouter or a machine shows what happens if it fails. */
export function NetworkPicture({ cvlan, ways, asked, hrefOf }: PictureProps) {
  const room = useRef<HTMLDivElement>(null);
  const { width } = useSize(room);
  const chosen = waysChosen(ways.outs, asked);
  const layout = ways.ins.length + chosen.length > 0 ? networkLayout(ways.ins, chosen, width - 2 * MARGIN) : undefined;
  const more = ways.outs.length - chosen.length;
  const after = (way: Way) => wayWithout(way, asked);
  const drawn = { ins: ways.ins.map(after), outs: chosen.map(after), all: ways.outs.map(after) };
  return (
    <div ref={room} className="mx-2.5 phone:hidden">
      {layout && (
        <figure className="py-3">
          <svg width={width} height={layout.height + 2 * MARGIN} className="block">
            <title>{`Gateway and routes of ${cvlan.name}`}</title>
            <g transform={`translate(${MARGIN} ${MARGIN})`}>
              <Lines layout={layout} {...drawn} />
              <Boxes {...{ cvlan, layout, asked, hrefOf }} {...drawn} />
            </g>
          </svg>
          <figcaption className="flex flex-wrap justify-center gap-x-6 gap-y-1 pt-2 text-xs text-muted">
            <LineKey duty="carries">active</LineKey>
            <LineKey duty="ready">standby</LineKey>
            <LineKey duty="broken">down</LineKey>
            {more > 0 && <span>The list below has {plural(more, "more route")}</span>}
          </figcaption>
        </figure>
      )}
    </div>
  );
}
