import type { Cvlan, Node, Tenant } from "../../api/types";
import type { Chain } from "../../gen/cvlan/v1/policy";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { StateMark } from "../../kit/state";
import { useRoute } from "../../lib/route";
import { useCvlans } from "../cvlan/model";
import { useNodes } from "../node/api";
import { useChain } from "./api";
import { ChainDiagram } from "./diagram";
import { chainParams } from "./params";
import { ChainQuestion } from "./question";

interface ChainProps {
  tenant: Tenant;
  cvlan: Cvlan;
  node: Node;
}

/** Resolves the peer in the URL to an id. The controller resolves names that are not loaded. */
function useOther({ tenant, cvlan }: ChainProps, other: string): string {
  const nodes = useNodes(tenant.id).data?.items ?? [];
  const cvlans = useCvlans(tenant.id).data?.items ?? [];
  const [name, network = cvlan.name] = other.split(".");
  const cvlanId = cvlans.find((each) => each.name === network)?.id;
  return nodes.find((each) => each.name === name && each.cvlanId === cvlanId)?.id ?? other;
}

export function NodeChain(props: ChainProps) {
  const { tenant, node } = props;
  const asked = chainParams(useRoute());
  const other = useOther(props, asked.other);
  const [from, to] = asked.end === "from" ? [other, node.id] : [node.id, other];
  const { data, error, refetch, isPlaceholderData } = useChain(tenant.id, { from, to, port: asked.port });
  const chain = data?.items[0];
  // A stale result would look current.
  const shown = asked.other && !error ? chain : undefined;
  return (
    <section aria-label="Connectivity check" className="card @container px-4 py-3">
      <ChainQuestion {...props} other={isPlaceholderData ? undefined : chain?.[asked.end]} />
      {asked.other && !chain && !error && <Skeleton rows={2} />}
      {error && (
        <div className="mt-3 max-w-xl">
          <ProblemBox error={error} onRetry={() => void refetch()} />
        </div>
      )}
      {/* A live region must exist before its content changes. */}
      <div role="status">{shown && <Verdict chain={shown} />}</div>
      {shown && <ChainDiagram tenant={tenant} chain={shown} port={asked.port} here={node.id} />}
    </section>
  );
}

function Verdict({ chain: { passes, summary, links } }: { chain: Chain }) {
  // No controller knows whether a program listens.
  const isKnown = links.every(({ kind, state }) => kind === "program" || state === "ok");
  const isBroken = links.some(({ state }) => state === "broken");
  return (
    <p className="mt-3 flex items-start gap-2">
      <StateMark tone={passes ? (isKnown ? "ok" : "none") : "bad"} className="mt-0.75" />
      <span className="min-w-0 wrap-anywhere">
        {!isBroken ? (
          <span>{summary}.</span>
        ) : (
          <>
            <b className="font-semibold text-bad">No.</b> {summary}.
          </>
        )}
      </span>
    </p>
  );
}
