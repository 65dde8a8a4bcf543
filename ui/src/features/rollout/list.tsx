import type { Tenant, User } from "../../api/types";
import type { Rollout } from "../../gen/cvlan/v1/rollout";
import { Empty, PageBody, PageHead, Skeleton } from "../../kit/panel";
import { UserName } from "../../kit/person";
import { ProblemBox } from "../../kit/problem";
import { Rows } from "../../kit/section";
import { StateMark, TONE_TEXT } from "../../kit/state";
import { moment, timeFull } from "../../lib/format";
import { useMinute } from "../../lib/hooks";
import { ROUTE_ROLLOUTS, type Route, routeHref } from "../../lib/route";
import { rolloutStatus, useRollouts } from "./model";
import { Progress } from "./progress";
import { RolloutView } from "./view";

/** The third segment of the URL selects one rollout. */
export function RolloutsPage({ user, tenant, route: { node: id } }: { user: User; tenant: Tenant; route: Route }) {
  return id ? <RolloutView key={id} {...{ user, tenant, id }} /> : <RolloutsView tenant={tenant} />;
}

function RolloutsView({ tenant }: { tenant: Tenant }) {
  const { data, error, refetch } = useRollouts(tenant.id);
  return (
    <>
      <PageHead title="Rollouts" more="Staged upgrades of the agent, starting with a canary." />
      <PageBody>
        {!data && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton />)}
        {data?.items.length === 0 && (
          <Rows>
            <Empty title="No rollouts yet">
              <p className="text-muted">
                Select machines on the{" "}
                <a href={routeHref(tenant.slug)} className="text-accent underline">
                  Machines page
                </a>{" "}
                and choose Upgrade, or run <code className="mono">cvlanctl node upgrade</code>.
              </p>
            </Empty>
          </Rows>
        )}
        {data && data.items.length > 0 && (
          <Rows>
            <ul aria-label="Rollouts">
              {data?.items.map((rollout) => (
                <Row key={rollout.id} {...{ tenant, rollout }} />
              ))}
            </ul>
          </Rows>
        )}
      </PageBody>
    </>
  );
}

function Row({ tenant, rollout }: { tenant: Tenant; rollout: Rollout }) {
  const now = useMinute();
  const { id, version, createdAt, createdBy } = rollout;
  const { tone, label } = rolloutStatus(rollout);
  return (
    <li className="relative grid grid-cols-2 items-center gap-x-6 gap-y-1.5 border-b border-line/60 px-4 py-2.5 hover:bg-raised/60 phone:grid-cols-1">
      <div className="flex min-w-0 gap-2.5">
        <StateMark tone={tone} className="mt-0.75" />
        <div className="min-w-0 wrap-anywhere">
          <a href={routeHref(tenant.slug, ROUTE_ROLLOUTS, id)} className="font-medium after:absolute after:inset-0">
            Upgrade to {version}
          </a>{" "}
          <span className={`ml-1 ${TONE_TEXT[tone]}`}>{label}</span>
          <p className="text-xs text-muted" title={timeFull(createdAt)}>
            Started {createdAt && moment(createdAt, now)}
            {createdBy?.name && (
              <>
                {" "}
                by <UserName login={createdBy.name} id={createdBy.id} />
              </>
            )}
          </p>
        </div>
      </div>
      <Progress rollout={rollout} />
    </li>
  );
}
