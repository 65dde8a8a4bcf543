/** CVLANs: how events change the list. */
import type { Cvlan } from "../../api/types";
import * as api from "../../gen/api";
import { type Fold, itemAdd, itemChange, itemRemove, stamp } from "../../live/fold";
import { useList } from "../../live/queries";

export const CVLANS_MAX = 5_000;

export const useCvlans = (tenant: string) =>
  useList(["cvlans", tenant], api.cvlanList, { tenant }, { max: CVLANS_MAX });

export const cvlanParams = ({ tenantId, id }: Cvlan) => ({ tenant: tenantId, cvlan: id });

const counted = (items: Cvlan[], id: string, by: number) =>
  itemChange(items, id, (item) => ({ ...item, nodeCount: Math.max(0, item.nodeCount + by) }));

/** Scope: [tenant id]. */
export const cvlanFold: Fold<Cvlan> = (items, event, { args: [tenantId] }) => {
  if (event.tenantId !== tenantId) return items;
  const { created, updated, deleted } = event.cvlan ?? {};
  if (created) {
    const { cvlanId: id, name, ipv4Cidr = "", ipv6Cidr = "" } = created;
    return itemAdd(items, {
      ...api.CVLAN,
      id,
      tenantId,
      name,
      ipv4Cidr,
      ipv6Cidr,
      apps: created.apps,
      createdAt: event.time,
      ...stamp(event),
    });
  }
  if (updated) {
    return itemChange(items, updated.cvlanId, (item) => ({
      ...item,
      name: updated.name ?? item.name,
      selfService: updated.selfService ?? item.selfService,
      approval: updated.approval ?? item.approval,
      apps: updated.apps ?? item.apps,
      taildrop: updated.taildrop ?? item.taildrop,
      ...stamp(event),
    }));
  }
  if (deleted) return itemRemove(items, deleted.cvlanId);
  if (event.node?.created) return counted(items, event.node.created.cvlanId, 1);
  if (event.node?.deleted) return counted(items, event.node.deleted.cvlanId, -1);
  return items;
};

/** Largest first: it is the default choice in dialogs. */
export const cvlansBySize = (cvlans: readonly Cvlan[]): Cvlan[] => cvlans.toSorted((a, b) => b.nodeCount - a.nodeCount);
