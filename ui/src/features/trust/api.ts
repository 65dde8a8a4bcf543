import { useQuery } from "@tanstack/react-query";
import type { Trust } from "../../gen/cvlan/v1/trust";
import { listReadWhole, segment } from "../../live/list";
import { usePolling } from "../../live/live";
import { TRUST } from "./model";

export const trustsPath = (tenantId: string) => `/tenants/${segment(tenantId)}/trusts`;
export const trustPath = ({ tenantId, id }: Trust) => `${trustsPath(tenantId)}/${segment(id)}`;

export const useTrusts = (tenantId: string) =>
  useQuery({
    queryKey: ["trusts", tenantId],
    queryFn: ({ signal }) => listReadWhole(trustsPath(tenantId), TRUST, signal),
    refetchInterval: usePolling(),
  });
