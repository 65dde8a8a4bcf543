/** Refused registrations. They have no events, so the list is polled and has no past. */

import { useQuery } from "@tanstack/react-query";
import { isPast } from "../../api/past";
import { requestJson } from "../../api/session";
import type { RefusalList } from "../../api/types";
import { age, timeFull } from "../../lib/format";
import { useNow } from "../../lib/hooks";
import { segment } from "../../live/list";
import { REFUSAL, refusalsOf } from "./model";

const READ_MS = 10_000;
/** All that a controller keeps for a tenant, so that refused token exchanges displace no machine. */
const READ_MAX = 256;
const SHOWN_MAX = 10;

export const useRefusals = (tenantId: string) =>
  useQuery({
    enabled: tenantId !== "" && !isPast(),
    queryKey: ["refusals", tenantId],
    queryFn: async ({ signal }) => {
      const path = `/tenants/${segment(tenantId)}/refusals?limit=${READ_MAX}`;
      const { items = [] } = (await requestJson<RefusalList>("GET", path, { signal })).body;
      return items.map((refusal) => ({ ...REFUSAL, ...refusal }));
    },
    refetchInterval: READ_MS,
  });

interface RefusalsProps {
  tenantId: string;
  /** Shows only machines that came with one of these tokens. */
  tokenIds?: readonly string[];
}

/** The newest refusals; nothing if there are none. */
export function Refusals({ tenantId, tokenIds }: RefusalsProps) {
  const now = useNow();
  const shown = refusalsOf(useRefusals(tenantId).data ?? [], tokenIds).slice(0, SHOWN_MAX);
  if (shown.length === 0) return null;
  return (
    <>
      <h3 className="label mt-2.5 border-b pb-1">Refused machines</h3>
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
