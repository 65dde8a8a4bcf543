/** A change of the rules is awaiting confirmation. This banner is for a change that has no entry in the pending changes. */
import { useState } from "react";
import { call } from "../../api/call";
import type { Tenant } from "../../api/types";
import * as api from "../../gen/api";
import type { Policy } from "../../gen/cvlan/v1/policy";
import { Button } from "../../kit/button";
import { ProblemBox } from "../../kit/problem";
import { StateMark } from "../../kit/state";
import { countdown, timeFull } from "../../lib/format";
import { useNow } from "../../lib/hooks";
import { ROUTE_ACCESS, routeHref } from "../../lib/route";
import { usePolicy, usePolicyRefresh } from "./api";

interface ConfirmationProps {
  tenant: Tenant;
  mayWrite: boolean;
}

export function ConfirmationBanner(props: ConfirmationProps) {
  const policy = usePolicy(props.tenant.id).data?.items[0];
  return policy?.confirmBy ? <Banner key={props.tenant.id} {...props} policy={policy} /> : null;
}

function Banner({ tenant, policy, mayWrite }: ConfirmationProps & { policy: Policy }) {
  const now = useNow();
  const refresh = usePolicyRefresh(tenant.id);
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<unknown>();
  const end = (takeBack: boolean) => async () => {
    setBusy(true);
    setError(undefined);
    const options = { body: { takeBack }, ifMatch: policy.revision };
    await call(api.policyConfirm, { tenant: tenant.id }, options).finally(refresh).catch(setError);
    setBusy(false);
  };
  return (
    <section aria-label="Change awaiting confirmation" className="grid gap-2 border-b bg-warn-wash px-4 py-2.5">
      <div className="flex flex-wrap items-center gap-x-3 gap-y-2">
        <div className="flex min-w-0 flex-1 basis-64 items-start gap-2.5">
          <StateMark tone="warn" className="mt-0.75" />
          <p className="min-w-0 wrap-anywhere">
            <strong role="status" className="font-semibold">
              A change to the{" "}
              <a href={routeHref(tenant.slug, ROUTE_ACCESS)} className="underline">
                access rules of {tenant.slug}
              </a>{" "}
              is awaiting confirmation.
            </strong>{" "}
            It will be rolled back in{" "}
            <span role="timer" title={timeFull(policy.confirmBy)} className="num font-semibold">
              {countdown(policy.confirmBy ?? "", now)}
            </span>{" "}
            unless it is confirmed.
          </p>
        </div>
        {mayWrite && (
          <span className="flex gap-2">
            <Button onClick={end(true)} disabled={busy}>
              Roll back
            </Button>
            <Button variant="solid" onClick={end(false)} disabled={busy}>
              Confirm{" "}
            </Button>
          </span>
        )}
      </div>
      <ProblemBox error={error} />
    </section>
  );
}
