import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { call } from "../../../api/call";
import * as api from "../../../gen/api";
import { optionOf } from "../../../lib/filter";
import { useItem } from "../../../live/queries";
import { GROUPINGS } from "../../diagram/diagram";
import type { PreviewedDraft } from "../api";
import type { MapFilter } from "./model";

export function usePolicyGraph(tenant: string, filter: MapFilter, showsUsers: boolean) {
  const key = ["policy-evaluations", tenant, "graph", JSON.stringify(filter)];
  // Users without a machine have the access of the machine that they may add.
  const allUsers = (showsUsers && ["user", "group"].includes(filter.by)) || undefined;
  const params = { tenant, ...filter, by: optionOf(GROUPINGS, filter.by), allUsers };
  return useItem(key, api.policyGraphGet, params, { placeholderData: keepPreviousData });
}

export const useDraftGraph = ({ tenant, body }: PreviewedDraft, by: string) =>
  useQuery({
    queryKey: ["policy-preview", tenant, "graph", body, by],
    queryFn: ({ signal }) => call(api.policyGraphPreview, { tenant, by: optionOf(GROUPINGS, by) }, { body, signal }),
    placeholderData: keepPreviousData,
    gcTime: 0,
  });
