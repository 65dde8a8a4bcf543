import type { Link } from "../../live/events";
import { useLink } from "../../live/live";
import { useTenants } from "../tenant/model";

/** Without an event stream, the state is inferred from other requests. */
export function useConnection(): Link {
  const link = useLink();
  const { failureReason, error } = useTenants();
  return link === "denied" && (failureReason ?? error) ? "lost" : link;
}
