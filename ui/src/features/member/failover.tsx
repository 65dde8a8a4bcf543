import { useEffect, useState } from "react";
import type { User } from "../../api/types";
import { Icon } from "../../kit/icon";
import { routeHref, useRoute } from "../../lib/route";
import { useCluster } from "../system/api";
import { useConnection } from "../system/connection";
import { mayReadCluster } from "../user/model";
import { otherAddresses } from "./model";

/** Longer than a controller's restart. */
const RECONNECT_GRACE_MS = 3_000;

/**
 * Links to the same page on the other controllers when this one is unreachable. The content security policy allows
 * requests only to this origin, so failover cannot be automatic.
 */
export function FailoverBanner({ user }: { user: User }) {
  const lost = useConnection() === "lost";
  const { data: cluster } = useCluster(mayReadCluster(user));
  const route = useRoute();
  const [late, setLate] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setLate(lost), lost ? RECONNECT_GRACE_MS : 0);
    return () => clearTimeout(timer);
  }, [lost]);
  if (!lost || !late) return null;
  const others = cluster ? otherAddresses(cluster) : [];
  const place = routeHref(route.tenant, route.cvlan, route.node);
  return (
    <section
      role="status"
      aria-label="Connection"
      className="flex flex-wrap items-center gap-x-3 gap-y-1 border-b bg-warn-wash px-4 py-2 text-warn"
    >
      <Icon name="alert" className="phone:hidden" />
      <p>
        This controller is unreachable.{" "}
        {others.length > 0
          ? "Continue on another controller:"
          : "If the cluster has another controller, open the web UI there."}
      </p>
      {others.map(({ name, url }) => (
        <a
          key={name}
          href={`${url}/${place}`}
          rel="noreferrer"
          className="font-semibold text-accent hover:underline touch:py-2.5"
        >
          {name}
        </a>
      ))}
    </section>
  );
}
