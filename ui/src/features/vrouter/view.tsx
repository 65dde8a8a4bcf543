import { useState } from "react";
import type { User } from "../../api/types";
import type { VRouter } from "../../gen/cvlan/v1/vrouter";
import { Button, IconButton } from "../../kit/button";
import { Icon } from "../../kit/icon";
import { dialogOpen } from "../../kit/open";
import { Empty, PageBody, PageHead, Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { StateMark } from "../../kit/state";
import { age, plural, remaining, timeFull, versionShort } from "../../lib/format";
import { useNow } from "../../lib/hooks";
import { routeHref } from "../../lib/route";
import { mayManageCluster, mayReadCluster } from "../user/model";
import { VRouterAddDialog, VRouterDrainDialog, VRouterRemoveDialog } from "./dialogs";
import { useVrouterGateways, useVrouters, vrouterState, vrouterTone } from "./model";

const add = () => dialogOpen((close) => <VRouterAddDialog onClose={close} />);

export function VRoutersView({ user }: { user: User }) {
  const [mayRead, mayWrite] = [mayReadCluster(user), mayManageCluster(user)];
  const { data, error, isPending, refetch } = useVrouters(mayRead);
  const sorted = data?.items.toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true })) ?? [];
  return (
    <div className="flex min-h-0 flex-1 flex-col">
      <PageHead
        title="Vrouters"
        more="The servers that host the gateways of networks."
        actions={
          mayWrite &&
          data && (
            <Button variant="solid" icon="plus" onClick={add}>
              <span className="phone:sr-only">Add vrouter</span>
            </Button>
          )
        }
      />
      {!mayRead && (
        <Empty title="Your role cannot view vrouters">
          <p className="text-muted">Only superadmins and cluster-wide auditors can view them.</p>
        </Empty>
      )}
      {mayRead && isPending && <Skeleton />}
      {mayRead && error && !data && (
        <div className="p-4">
          <ProblemBox error={error} onRetry={() => void refetch()} />
        </div>
      )}
      {data && sorted.length === 0 && (
        <Empty title="No vrouters yet">
          <p>
            A vrouter (virtual router) hosts gateways. A gateway connects WireGuard devices without the agent, such as
            phones and printers, to a network. Their configuration stays valid when you add machines.
          </p>
          {mayWrite && (
            <div>
              <Button variant="solid" icon="plus" onClick={add}>
                Add a vrouter
              </Button>
            </div>
          )}
        </Empty>
      )}
      {sorted.length > 0 && (
        <PageBody>
          <ul aria-label="Vrouters" className="card @container divide-y divide-line/60 px-4">
            {sorted.map((vrouter) => (
              <Line key={vrouter.id} vrouter={vrouter} mayWrite={mayWrite} />
            ))}
          </ul>
        </PageBody>
      )}
    </div>
  );
}

function Line({ vrouter, mayWrite }: { vrouter: VRouter; mayWrite: boolean }) {
  const [open, setOpen] = useState(false);
  const now = useNow();
  const { id, name, endpoint, version, gateways } = vrouter;
  return (
    <li className="py-1">
      <div className="flex min-h-11 items-center gap-2.5">
        <button
          type="button"
          aria-expanded={open}
          className="flex min-w-0 flex-1 items-center gap-2 text-left"
          onClick={() => setOpen(!open)}
        >
          <Icon name="chevron" className={`size-3.5 text-muted transition-transform ${open ? "rotate-90" : ""}`} />
          <StateMark tone={vrouterTone(vrouter, now)} />
          <span className="grid min-w-0 flex-1 items-center gap-x-4 @min-[42rem]:grid-cols-[minmax(0,1fr)_minmax(0,1fr)_5rem_6rem]">
            <span className={vrouter.state === "joined" ? "min-w-0" : "col-span-full"}>
              <span className="font-medium wrap-anywhere">{name}</span>
              <State vrouter={vrouter} />
            </span>
            {vrouter.state === "joined" && (
              <>
                <span className="mono min-w-0 wrap-anywhere text-muted">{endpoint}</span>
                <span className="num truncate text-muted @max-[42rem]:hidden" title={version}>
                  {versionShort(version)}
                </span>
                <span className="num">
                  {plural(gateways, "gateway")}
                  <span className="text-muted @min-[42rem]:hidden"> · version {versionShort(version)}</span>
                </span>
              </>
            )}
          </span>
        </button>
        {mayWrite && (
          <IconButton
            icon="trash"
            label={`Remove ${name}`}
            onClick={() => dialogOpen((close) => <VRouterRemoveDialog vrouter={vrouter} onClose={close} />)}
          />
        )}
      </div>
      {open && <Gateways id={id} name={name} />}
      {open && mayWrite && vrouter.state === "joined" && (
        <div className="pb-1.5 pl-5.5">
          <Button onClick={() => dialogOpen((close) => <VRouterDrainDialog vrouter={vrouter} onClose={close} />)}>
            {vrouter.draining ? "Stop draining" : "Drain"}
          </Button>
        </div>
      )}
    </li>
  );
}

function State({ vrouter }: { vrouter: VRouter }) {
  const now = useNow();
  const { joinedAt, expiresAt, online, lastSeenAt } = vrouter;
  if (online === false) {
    return (
      <span title={timeFull(lastSeenAt)} className="block text-xs text-bad">
        offline{lastSeenAt && `, last seen ${age(lastSeenAt, now)} ago`}
      </span>
    );
  }
  const [text, time] = {
    joined: [`joined ${age(joinedAt, now)} ago`, joinedAt],
    draining: ["draining: its gateways fail over to their standby vrouters", joinedAt],
    expected: [`has not joined; its token is valid for ${remaining(expiresAt, now)}`, expiresAt],
    expired: ["has not joined; its token has expired", expiresAt],
  }[vrouterState(vrouter, now)];
  return (
    <span title={timeFull(time)} className="block text-xs text-muted">
      {text}
    </span>
  );
}

function Gateways({ id, name }: { id: string; name: string }) {
  const { data, error, refetch } = useVrouterGateways(id);
  if (!data) return error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={1} />;
  return (
    <ul aria-label={`Gateways of ${name}`} className="grid gap-1 pb-1.5 pl-5.5">
      {data.items.map(({ cvlanId, cvlan, tenant, endpoint, vrouters, active }) => (
        <li key={cvlanId} className="flex flex-wrap items-baseline gap-x-3">
          <a href={routeHref(tenant, cvlan)} className="font-medium text-accent hover:underline touch:py-2.5">
            {tenant} / {cvlan}
          </a>
          <span className="mono text-muted">{endpoint}</span>
          {vrouters.length > 1 && <span className="text-muted">{active === name ? "active" : "standby"}</span>}
        </li>
      ))}
      {data.items.length === 0 && (
        <li className="text-muted">No gateways. To use this vrouter, open a network and select Set gateway.</li>
      )}
    </ul>
  );
}
