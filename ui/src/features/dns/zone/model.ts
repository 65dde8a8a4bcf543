/** A tenant's public zone: its query and fold, and what a name in it grants. */
import { useQuery } from "@tanstack/react-query";
import { call } from "../../../api/call";
import { problemOf } from "../../../api/problem";
import type { Node } from "../../../api/types";
import * as api from "../../../gen/api";
import type { DnsName } from "../../../gen/cvlan/v1/dns";
import type { Zone } from "../../../gen/cvlan/v1/zone";
import { shellWord } from "../../../lib/format";
import type { Fold, Snapshot } from "../../../live/fold";
import { itemRead } from "../../../live/list";
import { usePolling } from "../../../live/live";
import { isDevice } from "../../node/state";

const ifMissing =
  <T>(value: T) =>
  (error: unknown) =>
    problemOf(error).status === 404 ? value : Promise.reject(error);

const NO_ZONE: Snapshot<Zone> = { seq: 0, items: [], complete: true };

/** The tenant's zone, as a list of at most one item. */
export const useZone = (tenant: string) =>
  useQuery({
    queryKey: ["zone", tenant],
    queryFn: ({ signal }) => itemRead(api.zoneGet, { tenant }, signal).catch(ifMissing(NO_ZONE)),
    refetchInterval: usePolling(),
  });

/** A zone has its tenant's revision. Without a zone, this returns an empty one with that revision. */
export async function zoneRead(tenant: string): Promise<Zone> {
  const { revision } = await call(api.tenantGet, { tenant });
  return call(api.zoneGet, { tenant }).catch(ifMissing({ ...api.ZONE, revision }));
}

/** Scope: [tenant id]. The page takes the zone's records from the list of all records, so they are not kept current here. */
export const zoneFold: Fold<Zone> = (items, event, { args: [own] }) => {
  if (event.tenantId !== own) return items;
  const { zoneSet, zoneRemoved } = event.tenant ?? {};
  if (zoneRemoved) return [];
  return zoneSet ? [{ ...api.ZONE, ...zoneSet, updatedAt: event.time, revision: event.seq }] : items;
};

export const hostTidy = (typed: string) => typed.trim().toLowerCase().replace(/\.$/, "");

/** The record's name without `*.`, if that is in the zone. Only forms use it: a saved record has `certificates`. */
export function certificateName(record: string, zone: string | undefined): string | undefined {
  const name = hostTidy(record).replace(/^\*\./, "");
  return zone && (name === zone || name.endsWith(`.${zone}`)) ? name : undefined;
}

/** The targets that a zone would entitle. A target that is not loaded may be a machine, so it counts. */
export const entitledNodes = ({ nodeIds, nodes }: DnsName, machines: ReadonlyMap<string, Node>) =>
  nodes.filter((_, at) => {
    const node = machines.get(nodeIds[at] ?? "");
    return !node || !(node.gateway || isDevice(node));
  });

export const nsRecords = ({ name, nameServers }: Pick<Zone, "name" | "nameServers">) =>
  nameServers.map((server) => `${name}. NS ${server}.`);

export const certbotCommand = (name: string) =>
  `sudo certbot certonly --manual --preferred-challenges dns --manual-auth-hook 'cvlancli acme-hook' -d ${shellWord(name)}`;
