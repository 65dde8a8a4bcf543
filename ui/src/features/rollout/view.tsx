import { useMemo, useState } from "react";
import type { Tenant, User } from "../../api/types";
import type { Rollout } from "../../gen/cvlan/v1/rollout";
import { Button } from "../../kit/button";
import { dialogOpen } from "../../kit/open";
import { Fact, PageBody, PageHead, Skeleton } from "../../kit/panel";
import { UserName } from "../../kit/person";
import { ProblemBox } from "../../kit/problem";
import { StateMark, TONE_TEXT } from "../../kit/state";
import { count, plural, short, timeFull } from "../../lib/format";
import { useShortcut } from "../../lib/hooks";
import { ROUTE_ANY, ROUTE_ROLLOUTS, routeGo, routeHref } from "../../lib/route";
import { mayManageNetworks } from "../user/model";
import { RolloutCancelDialog } from "./dialogs";
import { nodeStatus, nodesSorted, reasonText, rolloutStatus, useRollout } from "./model";
import { Progress } from "./progress";

/** Rows shown at first, and added by each "Show more". */
const PAGE_SIZE = 200;

export function RolloutView({ user, tenant, id }: { user: User; tenant: Tenant; id: string }) {
  const { data, error, refetch } = useRollout(tenant.id, id);
  const rollout = data?.items[0];
  const parent = { name: "Rollouts", href: routeHref(tenant.slug, ROUTE_ROLLOUTS) };
  useShortcut("Escape", () => routeGo(parent.href));
  const cancel = rollout?.state === "running" && mayManageNetworks(user) && (
    <Button onClick={() => dialogOpen((close) => <RolloutCancelDialog rollout={rollout} onClose={close} />)}>
      Cancel rollout
    </Button>
  );
  return (
    <>
      <PageHead parent={parent} title={rollout ? `Upgrade to ${rollout.version}` : "Rollout"} actions={cancel} />
      <PageBody>
        {!rollout && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton />)}
        {rollout && <Summary rollout={rollout} />}
        {rollout && <NodeTable {...{ tenant, rollout }} />}
      </PageBody>
    </>
  );
}

function Summary({ rollout }: { rollout: Rollout }) {
  const { state, stepSize, maxFailures, createdAt, createdBy, finishedAt } = rollout;
  const { tone, label } = rolloutStatus(rollout);
  return (
    <section aria-label="Progress" className="card grid grid-cols-1 gap-3 p-4">
      <div role="status">
        <p className={`flex items-center gap-2 heading ${TONE_TEXT[tone]}`}>
          <StateMark tone={tone} /> {label}
        </p>
        {state === "failed" && (
          <p>Too many machines failed, so the rollout stopped. Fix the errors below, then start a new rollout.</p>
        )}
      </div>
      <Progress rollout={rollout} />
      <dl className="grid gap-1.5">
        <Fact term="Started">
          {timeFull(createdAt)}
          {createdBy?.name && (
            <>
              {" "}
              by <UserName login={createdBy.name} id={createdBy.id} />
            </>
          )}
        </Fact>
        {finishedAt && <Fact term="Finished">{timeFull(finishedAt)}</Fact>}
        <Fact term="Steps">One canary, then {stepSize ? plural(stepSize, "machine") : "5%, then 25%"} per step</Fact>
        <Fact term="Stops after">{plural(maxFailures + 1, "failure")}</Fact>
      </dl>
    </section>
  );
}

const HEAD = "label border-b py-1 pr-3 text-left";
const CELL = "border-b border-line/60 py-1.5 pr-3 text-left align-top font-normal wrap-anywhere";

function NodeTable({ tenant, rollout }: { tenant: Tenant; rollout: Rollout }) {
  const [shown, setShown] = useState(PAGE_SIZE);
  const nodes = useMemo(() => nodesSorted(rollout), [rollout]);
  return (
    <div>
      <table className="w-full table-fixed">
        <caption className="sr-only">Machines in this rollout</caption>
        <thead>
          <tr>
            <th scope="col" className={`${HEAD} w-1/3`}>
              Machine
            </th>
            <th scope="col" className={HEAD}>
              State
            </th>
          </tr>
        </thead>
        <tbody>
          {nodes.slice(0, shown).map((node) => {
            const { tone, label } = nodeStatus(rollout, node.state);
            return (
              <tr key={node.nodeId}>
                <th scope="row" className={CELL}>
                  {node.name ? (
                    <a href={routeHref(tenant.slug, ROUTE_ANY, node.nodeId)} className="font-medium hover:underline">
                      {node.name}
                    </a>
                  ) : (
                    <span className="text-muted">{short(node.nodeId)} (deleted)</span>
                  )}
                </th>
                <td className={CELL}>
                  <span className={`flex items-center gap-2 ${TONE_TEXT[tone]}`} title={timeFull(node.changedAt)}>
                    <StateMark tone={tone} /> {label}
                  </span>
                  <bdi className="block pl-5.5 text-left text-xs text-muted">{reasonText(node)}</bdi>
                </td>
              </tr>
            );
          })}
        </tbody>
      </table>
      {nodes.length > shown && (
        <Button variant="quiet" className="mt-2" onClick={() => setShown(shown + PAGE_SIZE)}>
          Show more ({count(nodes.length - shown)} remaining)
        </Button>
      )}
    </div>
  );
}
