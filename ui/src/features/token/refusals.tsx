/** Refused registrations. They have no events, so the list is polled and has no past. */

import { isPast } from "../../api/past";
import * as api from "../../gen/api";
import { age, timeFull } from "../../lib/format";
import { useNow } from "../../lib/hooks";
import { useCall } from "../../live/queries";
import { refusalsOf } from "./model";

const READ_MS = 10_000;
/** All that a controller keeps for a tenant, so that refused token exchanges displace no machine. */
const READ_MAX = 256;
const SHOWN_MAX = 10;

export function useRefusals(tenant: string) {
  const options = { enabled: tenant !== "" && !isPast(), refetchInterval: READ_MS };
  return useCall(["refusals", tenant], api.refusalList, { tenant, limit: READ_MAX }, options);
}

interface RefusalsProps {
  tenantId: string;
  /** Shows only machines that came with one of these tokens. */
  tokenIds?: readonly string[];
}

/** The newest refusals; nothing if there are none. */
export function Refusals({ tenantId, tokenIds }: RefusalsProps) {
  const now = useNow();
  const shown = refusalsOf(useRefusals(tenantId).data?.items ?? [], tokenIds).slice(0, SHOWN_MAX);
  if (shown.length === 0) return null;
  return (
    <>
      <h3 className="label border-t pt-2.5">Refused machines</h3>
      <ul className="divide-y divide-line/60">
        {shown.map(({ time, source, hostname, detail }) => (
          <li key={`${time} ${source} ${hostname}`} className="py-1.5">
            <span className="flex items-baseline gap-2.5">
              <bdi className="line min-w-0 flex-1">{hostname || source}</bdi>
              <span className="num shrink-0 text-muted" title={timeFull(time)}>
                {age(time, now)} ago
              </span>
            </span>
            <span className="block text-xs text-warn first-letter:uppercase">{detail}</span>
          </li>
        ))}
      </ul>
    </>
  );
}
