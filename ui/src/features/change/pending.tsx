/** Every page of a tenant shows its changes that await confirmation, with the time until their rollback. */
import { useQueryClient } from "@tanstack/react-query";
import { useState } from "react";
import { call } from "../../api/call";
import { isPast } from "../../api/past";
import type { Tenant, User } from "../../api/types";
import * as api from "../../gen/api";
import type { PendingChange } from "../../gen/cvlan/v1/history";
import { Button } from "../../kit/button";
import { Dialog, DialogDone } from "../../kit/dialog";
import { dialogOpen } from "../../kit/open";
import { UserName } from "../../kit/person";
import { ProblemBox } from "../../kit/problem";
import { StateMark } from "../../kit/state";
import { countdown, timeFull } from "../../lib/format";
import { useWallClock } from "../../lib/hooks";
import { ROUTE_ACCESS, routeHref } from "../../lib/route";
import { usePolicy } from "../access/api";
import { ConfirmationBanner } from "../access/confirmation";
import { mayRevert } from "../user/model";
import { usePendingChanges } from "./api";
import { DiffList, Notes } from "./diff";
import { changesPolicy } from "./model";

/** Maximum number of shown resources of one change. */
const RESOURCES_MAX = 20;

export function PendingBanner({ user, tenant }: { user: User; tenant: Tenant }) {
  const { data, error } = usePendingChanges(tenant.id);
  const policy = usePolicy(tenant.id).data?.items[0];
  const items = data?.items ?? [];
  const mayWrite = mayRevert(user);
  // A cluster with older controllers keeps a change of the rules only in the policy. The two responses arrive
  // separately, so a deadline that this list has once shown never gets the policy's banner.
  const [listed, setListed] = useState<string>();
  const isListed = items.some(changesPolicy);
  if (isListed && listed !== policy?.confirmBy) setListed(policy?.confirmBy);
  const isCurrent = error !== null || (data?.seq ?? -1) >= Number(policy?.revision);
  return (
    <>
      {!isPast() && isCurrent && !isListed && listed !== policy?.confirmBy && (
        <ConfirmationBanner {...{ tenant, mayWrite }} />
      )}
      {items.length > 0 && (
        <section
          aria-label="Change awaiting confirmation"
          // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard scrolls a long list
          tabIndex={0}
          className="max-h-[30dvh] shrink-0 divide-y divide-warn/25 overflow-auto border-b bg-warn-wash focus-visible:-outline-offset-2"
        >
          {items.map((change) => (
            <Pending key={change.id} {...{ tenant, change, mayWrite }} />
          ))}
        </section>
      )}
    </>
  );
}

function Pending({ tenant, change, mayWrite }: { tenant: Tenant; change: PendingChange; mayWrite: boolean }) {
  const client = useQueryClient();
  const now = useWallClock();
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<unknown>();
  const end = (operation: typeof api.pendingChangeConfirm) => async () => {
    setBusy(true);
    setError(undefined);
    try {
      const { notes = [] } = await call(operation, { tenant: tenant.id, change: change.id });
      if (notes.length > 0) dialogOpen((close) => <PartlyRolledBack notes={notes} onClose={close} />);
    } catch (problem) {
      setError(problem);
    }
    const nouns = isPast() ? ["pending-changes", "diff"] : ["pending-changes", "policies", "policy-evaluations"];
    await Promise.all(nouns.map((noun) => client.invalidateQueries({ queryKey: [noun, tenant.id] })));
    setBusy(false);
  };
  return (
    <div className="flex flex-wrap items-start gap-x-3 gap-y-2 px-4 py-2.5">
      <div className="flex min-w-0 flex-1 basis-64 items-start gap-2.5">
        <StateMark tone="warn" className="mt-0.75" />
        <div className="grid min-w-0 gap-1 wrap-anywhere">
          <p>
            <strong role="status" className="font-semibold">
              A change to{" "}
              {changesPolicy(change) ? (
                <>
                  the{" "}
                  <a href={routeHref(tenant.slug, ROUTE_ACCESS)} className="underline">
                    access rules of {tenant.slug}
                  </a>
                </>
              ) : (
                tenant.slug
              )}{" "}
              is awaiting confirmation.
            </strong>{" "}
            It will be rolled back in{" "}
            <span role="timer" title={timeFull(change.confirmBy)} className="num font-semibold">
              {countdown(change.confirmBy ?? "", now)}
            </span>{" "}
            unless it is confirmed.{" "}
            {change.actor?.name && (
              <span className="text-muted">
                By <UserName login={change.actor.name} id={change.actor.id} />
                {change.reason && (
                  <>
                    : “<bdi>{change.reason}</bdi>”
                  </>
                )}
              </span>
            )}
          </p>
          <DiffList changes={change.changes} most={RESOURCES_MAX} />
          <ProblemBox error={error} />
        </div>
      </div>
      {mayWrite && (
        <span className="flex gap-2 phone:ml-6">
          <Button onClick={end(api.pendingChangeRollBack)} disabled={busy}>
            Roll back
          </Button>
          <Button variant="solid" onClick={end(api.pendingChangeConfirm)} disabled={busy}>
            Confirm
          </Button>
        </span>
      )}
    </div>
  );
}

function PartlyRolledBack({ notes, onClose }: Pick<PendingChange, "notes"> & { onClose: () => void }) {
  return (
    <Dialog wide title="The change was rolled back" onClose={onClose}>
      <div className="px-5 py-4">
        <Notes title="Needs attention" notes={notes} />
      </div>
      <DialogDone onClose={onClose} />
    </Dialog>
  );
}
