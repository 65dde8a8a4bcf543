import { useSession } from "../../api/session";
import type { Node } from "../../api/types";
import { remember } from "../../lib/remember";
import { useGateways } from "../gateway";
import { useNodes } from "../node/api";
import { useRoutes } from "../route";
import { useSites } from "../site";
import { mayReadCluster } from "../user/model";
import { useVrouters } from "../vrouter/model";
import { type Paths, pathsOf } from "./paths";

const NONE: readonly never[] = [];
/** Poll interval on pages that do not list routes and sites. */
const STATE_MS = 30_000;

const cachedPaths = remember(pathsOf);
/** Only gateways: routes have their own state. */
const cachedOffline = remember(
  ({ nodes }: { nodes: readonly Node[] }): ReadonlySet<string> =>
    new Set(nodes.filter(({ gateway, online }) => gateway && !online).map(({ id }) => id)),
);

/** The queries that must load before paths can be shown. */
export const usePathQueries = (tenantId: string) =>
  [useGateways(tenantId), useRoutes(tenantId, STATE_MS), useSites(tenantId, STATE_MS)] as const;

/** The paths of all networks of a tenant. An empty tenant id disables the queries. */
export function usePaths(tenantId: string): Paths {
  const session = useSession();
  const mayRead = session.state === "in" && mayReadCluster(session.user);
  const [gateways, routes, sites] = usePathQueries(tenantId);
  return cachedPaths({
    gateways: gateways.data?.items ?? NONE,
    offline: cachedOffline({ nodes: useNodes(tenantId).data?.items ?? NONE }),
    vrouters: useVrouters(mayRead).data?.items ?? NONE,
    routes: routes.data?.items ?? NONE,
    sites: sites.data?.items ?? NONE,
  });
}
