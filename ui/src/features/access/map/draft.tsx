/** The gains and losses of a draft on the access map, inside its preview. */
import { Button } from "../../../kit/button";
import { NoRows, QueryState } from "../../../kit/table";
import { GROUPINGS } from "../../diagram/diagram";
import type { PreviewedDraft } from "../api";
import { useDraftGraph } from "./api";
import { AccessGraph } from "./graph";
import { MAP_FILTER } from "./model";

interface DraftProps {
  draft: PreviewedDraft;
  /** The grouping; empty while the map is hidden. */
  by: string;
}

export function DraftMap({ draft, by, onChange }: DraftProps & { onChange: (by: string) => void }) {
  return (
    <div className="-mb-px border-t">
      <div className="flex flex-wrap items-center justify-between gap-2 px-4 py-2">
        <Button aria-expanded={by !== ""} onClick={() => onChange(by ? "" : MAP_FILTER.by)}>
          {by ? "Hide the map" : "Show on the map"}
        </Button>
        {by && (
          <label className="flex items-center gap-2 text-sm whitespace-nowrap text-muted">
            Show by
            <select className="input w-auto" value={by} onChange={({ target }) => onChange(target.value)}>
              {GROUPINGS.map(([value, text]) => (
                <option key={value} value={value}>
                  {text}
                </option>
              ))}
            </select>
          </label>
        )}
      </div>
      {by && <DraftGraph {...{ draft, by }} />}
    </div>
  );
}

function DraftGraph({ draft, by }: DraftProps) {
  const query = useDraftGraph(draft, by);
  const graph = query.data;
  if (!graph) return <QueryState query={query} />;
  if (graph.edges.length + graph.omitted === 0) {
    return <NoRows>The change affects only pairs that cannot connect now, such as disabled machines.</NoRows>;
  }
  return <AccessGraph graph={graph} query={{ by }} />;
}
