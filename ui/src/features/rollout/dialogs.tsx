import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import type { Node, Tenant } from "../../api/types";
import * as api from "../../gen/api";
import type { Rollout } from "../../gen/cvlan/v1/rollout";
import { FormDialog } from "../../kit/dialog";
import { Choice, Field } from "../../kit/field";
import { count, plural } from "../../lib/format";
import { ROUTE_ROLLOUTS, routeGo, routeHref } from "../../lib/route";
import { parseCount, ROLLOUT_NODES_MAX, useRollouts, useRolloutsRefresh } from "./model";

interface CreateProps {
  tenant: Tenant;
  /** In the order of their upgrade. */
  nodes: readonly Node[];
  onClose: () => void;
}

export function RolloutCreateDialog({ tenant, nodes, onClose }: CreateProps) {
  const [form, setForm] = useState({ version: "", stepSize: "", maxFailures: "", retry: "skip" });
  const [keys] = useState(keysCreate);
  const refresh = useRolloutsRefresh(tenant.id);
  const running = useRollouts(tenant.id).data?.items.find(({ state }) => state === "running");
  const stepSize = parseCount(form.stepSize, 1, ROLLOUT_NODES_MAX);
  const maxFailures = parseCount(form.maxFailures, 0, ROLLOUT_NODES_MAX);
  const tooMany =
    nodes.length > ROLLOUT_NODES_MAX &&
    `A rollout can have at most ${count(ROLLOUT_NODES_MAX)} machines. Select fewer machines.`;
  const field = (key: keyof typeof form) => ({
    value: form[key],
    onChange: (value: string) => setForm((before) => ({ ...before, [key]: value })),
  });
  return (
    <FormDialog
      title={`Upgrade ${plural(nodes.length, "machine")}`}
      refusal={running ? <AlreadyRunning {...{ tenant, running, onClose }} /> : tooMany}
      action="Start rollout"
      ready={!Number.isNaN(stepSize) && !Number.isNaN(maxFailures)}
      askReason
      onClose={onClose}
      onSubmit={async (reason) => {
        const options = {
          version: form.version.trim(),
          stepSize,
          maxFailures,
          retryFailed: form.retry === "retry",
          downgrade: false,
        };
        const body = { nodes: nodes.map(({ id }) => id), ...options };
        const { id } = await call(api.rolloutCreate, { tenant: tenant.id }, { body, keys, reason });
        void refresh();
        onClose();
        routeGo(routeHref(tenant.slug, ROUTE_ROLLOUTS, id));
      }}
    >
      <p className="text-muted">
        The controller upgrades one canary first, then the other machines in steps. A machine that fails its health
        check rolls back. Offline machines are skipped.
      </p>
      <Field label="Version" {...field("version")} hint="Leave empty for the version of the controller's packages." />
      <Field
        label="Step size"
        inputMode="numeric"
        {...field("stepSize")}
        hint={rangeError(stepSize, 1) || "Machines per step after the canary. Leave empty for 5%, then 25%."}
      />
      <Field
        label="Maximum failures"
        inputMode="numeric"
        placeholder="1"
        {...field("maxFailures")}
        hint={rangeError(maxFailures, 0) || "The rollout stops when more machines than this have failed."}
      />
      <Choice
        label="Machines that failed to install this version before"
        {...field("retry")}
        options={[
          ["skip", "Skip"],
          ["retry", "Retry"],
        ]}
      />
    </FormDialog>
  );
}

const rangeError = (value: number | undefined, min: number) =>
  Number.isNaN(value) && (
    <span className="text-bad">
      Enter a whole number from {min} to {count(ROLLOUT_NODES_MAX)}.
    </span>
  );

const AlreadyRunning = ({ tenant, running, onClose }: Omit<CreateProps, "nodes"> & { running: Rollout }) => (
  <p>
    A tenant runs one rollout at a time. Wait for the{" "}
    <a href={routeHref(tenant.slug, ROUTE_ROLLOUTS, running.id)} className="text-accent underline" onClick={onClose}>
      rollout of {running.version}
    </a>{" "}
    to finish, or cancel it.
  </p>
);

export function RolloutCancelDialog({ rollout, onClose }: { rollout: Rollout; onClose: () => void }) {
  const refresh = useRolloutsRefresh(rollout.tenantId);
  return (
    <FormDialog
      title={`Cancel the rollout of ${rollout.version}?`}
      action="Cancel rollout"
      dismissLabel="Keep running"
      danger
      askReason
      onClose={onClose}
      onSubmit={async (reason) => {
        await call(api.rolloutCancel, { tenant: rollout.tenantId, rollout: rollout.id }, { reason });
        await refresh();
        onClose();
      }}
    >
      <p>Pending machines keep their version. Upgrades in progress may still finish, and nothing is rolled back.</p>
    </FormDialog>
  );
}
