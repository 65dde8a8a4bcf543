/** A network's address range: its usage, the warning when it fills, and the dialog that changes it. */
import { useState } from "react";
import { call } from "../../api/call";
import type { Cvlan, User } from "../../api/types";
import * as api from "../../gen/api";
import { DISRUPTIVE, LOCK_OUTDATED } from "../../gen/constants";
import type { ChangePlan } from "../../gen/cvlan/v1/history";
import { Button } from "../../kit/button";
import { FormDialog } from "../../kit/dialog";
import { Checkbox, Field } from "../../kit/field";
import { dialogOpen } from "../../kit/open";
import { StateMark } from "../../kit/state";
import { ipv4Widened } from "../../lib/address";
import { Plan } from "../change/revert";
import { mayManageNetworks } from "../user/model";
import { AnyRangeChoice } from "./any-range";
import { cvlanParams, isFull, rangeAlert, usageText, useCvlans } from "./model";

export function RangeUsage({ cvlan }: { cvlan: Cvlan }) {
  if (cvlan.capacity === undefined) return null;
  const colour = cvlan.rangeWarning ? (isFull(cvlan) ? "text-bad" : "text-warn") : "text-accent";
  return (
    <span className="grid max-w-56 gap-1">
      <span className="num">{usageText(cvlan)}</span>
      <meter
        aria-hidden="true"
        className={`meter h-1.5 w-full ${colour}`}
        max={cvlan.capacity}
        value={cvlan.nodeCount}
      />
    </span>
  );
}

export const rangeOpen = (cvlan: Cvlan) => dialogOpen((close) => <RangeDialog cvlan={cvlan} onClose={close} />);

export function RangeBanner({ user, cvlan }: { user: User; cvlan: Cvlan }) {
  const alert = rangeAlert(cvlan);
  if (!alert) return null;
  return (
    <section
      aria-label={`Address range of ${cvlan.name}`}
      className={`card flex items-center gap-2.5 px-4 py-2 ${alert.tone === "bad" ? "bg-bad-wash" : "bg-warn-wash"}`}
    >
      <StateMark tone={alert.tone} />
      <p role="status" className="min-w-0 flex-1 wrap-anywhere">
        <strong className="font-semibold">{alert.text}.</strong> {cvlan.name} has {usageText(cvlan)}.
      </p>
      {mayManageNetworks(user) && <Button onClick={() => rangeOpen(cvlan)}>Widen…</Button>}
    </section>
  );
}

function RangeDialog({ cvlan, onClose }: { cvlan: Cvlan; onClose: () => void }) {
  const wider = ipv4Widened(cvlan.ipv4Cidr);
  const [ranges, setRanges] = useState({ ipv4: cvlan.rangeWarning ? wider : cvlan.ipv4Cidr, ipv6: cvlan.ipv6Cidr });
  const [ipv4Cidr, ipv6Cidr] = [ranges.ipv4.trim(), ranges.ipv6.trim()];
  const [movesForApps, setMovesForApps] = useState(false);
  const [anyRange, setAnyRange] = useState(false);
  const typed = { ...(ipv4Cidr !== cvlan.ipv4Cidr && { ipv4Cidr }), ...(ipv6Cidr !== cvlan.ipv6Cidr && { ipv6Cidr }) };
  const body = movesForApps ? { ipv4Cidr: "auto", apps: true } : { ...typed, ...(anyRange && { anyRange }) };
  const isChange = movesForApps || (ipv4Cidr !== "" && Object.keys(typed).length > 0);
  // A plan confirms only the request that it was made for.
  const request = JSON.stringify(body);
  const [planned, setPlanned] = useState<{ request: string; plan: ChangePlan }>();
  const plan = planned?.request === request ? planned.plan : undefined;
  // The same button asks for the plan and applies it, so a double click must not confirm.
  const [isReviewed, setReviewed] = useState(false);
  const { refetch } = useCvlans(cvlan.tenantId);

  const submit = async (reason: string) => {
    if (!plan) {
      const found = await call(api.cvlanPlan, cvlanParams(cvlan), { body });
      if (found.notes.some(({ code }) => DISRUPTIVE.includes(code) || code === LOCK_OUTDATED)) {
        setPlanned({ request, plan: found });
        setReviewed(false);
        return "retry";
      }
    }
    await call(api.cvlanUpdate, cvlanParams(cvlan), { body: { ...body, ...(plan && { renumber: true }) }, reason });
    await refetch();
    onClose();
  };
  return (
    <FormDialog
      wide
      title={`Address range of ${cvlan.name}`}
      action={plan?.notes.some(({ code }) => code === "renumbering") ? "Renumber the machines" : "Change range"}
      danger={plan !== undefined}
      ready={isChange && (!plan || isReviewed)}
      askReason
      onClose={onClose}
      onSubmit={submit}
    >
      <p className="text-muted">
        A range that contains the current one applies at once, and keeps every address. For any other range, you confirm
        a plan first. No machine has to join again.
      </p>
      <Field
        label="IPv4 range"
        className="mono"
        disabled={movesForApps}
        value={ranges.ipv4}
        onChange={(ipv4) => setRanges({ ...ranges, ipv4 })}
        hint={`${wider} is four times as large as ${cvlan.ipv4Cidr}. Tailscale apps need a range in 100.64.0.0/10.`}
        required
      />
      <Field
        label="IPv6 range"
        className="mono"
        disabled={movesForApps}
        value={ranges.ipv6}
        onChange={(ipv6) => setRanges({ ...ranges, ipv6 })}
        hint="Enter auto for a unique local /64, or nothing for no IPv6."
      />
      {!cvlan.apps && (
        <Checkbox
          label="Choose ranges for Tailscale apps, and accept the apps"
          checked={movesForApps}
          onChange={setMovesForApps}
        />
      )}
      {cvlan.apps && <AnyRangeChoice checked={anyRange} onChange={setAnyRange} />}
      {plan && (
        <p role="alert" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
          This can end open connections of machines. Review the plan, and confirm below it.
        </p>
      )}
      {plan && <Plan plan={plan} verb="Apply" />}
      {plan && <Checkbox label="I have reviewed the plan" checked={isReviewed} onChange={setReviewed} />}
    </FormDialog>
  );
}
