import type { Cvlan, Tenant, User } from "../../api/types";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { routeHref, useRoute } from "../../lib/route";
import { usePathQueries, usePaths } from "./api";
import { NetworkDiagram } from "./diagram";
import { hopOf } from "./failure";
import { PathList } from "./list";
import { pathsOfNetwork } from "./paths";
import { FailureSimulation } from "./simulation";

interface PathsProps {
  user: User;
  tenant: Tenant;
  cvlan: Cvlan;
}

/** The diagram, the failure simulation and the list of a network's paths. */
export function NetworkPaths({ user, tenant, cvlan }: PathsProps) {
  const all = usePaths(tenant.id);
  const failedKey = new URLSearchParams(useRoute().query).get("fails") ?? "";
  const hrefOf = (fails: string) => routeHref(tenant.slug, cvlan.name, "", { fails });
  const missing = usePathQueries(tenant.id).find(({ data }) => !data);
  if (missing?.error) return <ProblemBox error={missing.error} onRetry={() => void missing.refetch()} />;
  if (missing) return <Skeleton />;
  const paths = pathsOfNetwork(all, cvlan.id);
  // Only vrouters serve several networks. Machines in other networks may have the same name.
  const otherNetworks = all.ingress.filter((path) => path.cvlanId !== cvlan.id && hopOf(path, failedKey)).length;
  return (
    <>
      <NetworkDiagram {...{ cvlan, paths, failedKey, hrefOf }} />
      <FailureSimulation {...{ paths, failedKey, otherNetworks }} tenant={tenant.slug} back={hrefOf("")} />
      <PathList {...{ user, tenant, paths }} />
    </>
  );
}
