/** Gateways and routes for tests, as the API returns them. */
import { GATEWAY } from "../../gen/api";
import type { Route } from "../../gen/cvlan/v1/route";
import type { Gateway } from "../../gen/cvlan/v1/vrouter";
import type { Known } from "./hops";

export const KNOWN: Known = { vrouters: [], offline: new Set() };
export const NOTHING = { ...KNOWN, gateways: [], routes: [], sites: [] };
export const FAULT = { code: "node_offline", detail: "switch it on", networks: [] };

/** A gateway with 3 devices, on edge1 only. */
export const gateway = (more: Partial<Gateway> = {}): Gateway => ({
  ...{ ...GATEWAY, cvlanId: "c", nodeId: "gw", active: "edge1", vrouters: ["edge1"], deviceCount: 3 },
  ...more,
});
export const TWO = { vrouters: ["edge1", "edge2"], standbyReady: true };

export const route = (via: string, state: string, more: Partial<Route> = {}) =>
  ({ id: `${via} ${more.prefix}`, cvlanId: "c", prefix: "192.168.1.0/24", via, viaId: via, state, ...more }) as Route;
