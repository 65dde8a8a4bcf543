/** Draws who connects to whom. Each box and line is a link that narrows the page's filter to it. */
import type { FlowEdge } from "../../gen/cvlan/v1/flow";
import { useUserFinder } from "../../kit/person";
import { wordsOf } from "../access/words";
import { boxText } from "../diagram/box";
import { Diagram } from "../diagram/diagram";
import { ALLOWED, DENIED, Legend } from "../diagram/line";
import { connectionsOf, edgeText, type FlowFilter, isDenied, portsText } from "./model";

interface DiagramProps {
  edges: readonly FlowEdge[];
  href: (change: Partial<FlowFilter>) => string;
}

export function TrafficDiagram({ edges, href }: DiagramProps) {
  const findUser = useUserFinder();
  return (
    <div className="grid grid-cols-1 gap-2 border-b px-4 py-3">
      <Diagram
        label="Traffic diagram"
        edges={edges}
        weightOf={connectionsOf}
        boxOf={({ side, selector }) => ({
          ...boxText(selector, findUser),
          title: `Traffic ${side} ${wordsOf(selector)}`,
          href: href({ [side]: selector }),
        })}
        lineOf={(edge, sizes) => ({
          ...(isDenied(edge) ? DENIED : ALLOWED),
          text: portsText(edge, sizes.ports),
          title: edgeText(edge),
          href: href({ from: edge.from, to: edge.to, verdict: edge.verdict }),
        })}
      />
      <Legend entries={{ allowed: ALLOWED, denied: DENIED }}>
        Thicker lines have more connections. Select a line or a box for its flows.
      </Legend>
    </div>
  );
}
