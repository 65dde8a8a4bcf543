/** Whether users may add their own machines to a network, and which new machines need approval. */
import { useState } from "react";
import { call } from "../../api/call";
import type { Cvlan, User } from "../../api/types";
import * as api from "../../gen/api";
import { IconButton } from "../../kit/button";
import { Commands } from "../../kit/copy";
import { FormDialog } from "../../kit/dialog";
import { Checkbox, Choice } from "../../kit/field";
import { dialogOpen } from "../../kit/open";
import { joinCommand } from "../own/model";
import { mayManageNetworks } from "../user/model";
import { AnyRangeChoice } from "./any-range";
import { cvlanParams, useCvlans } from "./model";

const APPROVALS = [
  ["off", "None"],
  ["users", "Users' machines"],
  ["all", "All machines"],
] as const;

const APPROVAL_TEXTS: Readonly<Record<string, string>> = {
  users: "Approval of users' machines",
  all: "Approval of all machines",
};

interface Props {
  cvlan: Cvlan;
  /** The tenant's slug. */
  tenant: string;
}

export function EnrolmentFact({ user, ...props }: Props & { user: User }) {
  const { selfService, approval = "" } = props.cvlan;
  const edit = () => dialogOpen((close) => <EnrolmentDialog {...props} onClose={close} />);
  return (
    <span className="flex items-start gap-1">
      <span>
        {selfService ? "Tokens and self-service" : "Tokens only"}
        <span className="block text-muted">{APPROVAL_TEXTS[approval]}</span>
        {props.cvlan.apps && <span className="block text-muted">Accepts Tailscale apps</span>}
      </span>
      {mayManageNetworks(user) && (
        <IconButton icon="edit" label="Change self-service and approval" className="-my-1" onClick={edit} />
      )}
    </span>
  );
}

function EnrolmentDialog({ cvlan, tenant, onClose }: Props & { onClose: () => void }) {
  const before = {
    apps: cvlan.apps ?? false,
    taildrop: cvlan.taildrop ?? false,
    selfService: cvlan.selfService ?? false,
    approval: cvlan.approval ?? "off",
  };
  const [selfService, setSelfService] = useState(before.selfService);
  const [approval, setApproval] = useState(before.approval);
  const [apps, setApps] = useState(before.apps);
  const [taildrop, setTaildrop] = useState(before.taildrop);
  const [anyRange, setAnyRange] = useState(false);
  const turnsAppsOn = apps && !before.apps;
  const { refetch } = useCvlans(cvlan.tenantId);
  // A concurrent change of another setting stays.
  const body = {
    ...(selfService !== before.selfService && { selfService }),
    ...(approval !== before.approval && { approval }),
    ...(apps !== before.apps && { apps }),
    ...(turnsAppsOn && anyRange && { anyRange }),
    ...(taildrop !== before.taildrop && { taildrop }),
  };
  return (
    <FormDialog
      title={`Enrolment in ${cvlan.name}`}
      action="Save"
      ready={Object.keys(body).length > 0}
      askReason
      onClose={onClose}
      onSubmit={async (reason) => {
        await call(api.cvlanUpdate, cvlanParams(cvlan), { body, reason });
        await refetch();
        onClose();
      }}
    >
      <Checkbox
        label="Self-service"
        hint="Users add their own machines and phones without a token. Their keys expire unless they log in again."
        checked={selfService}
        onChange={setSelfService}
      />
      {selfService && (
        <Commands
          label="Copy the command for users"
          lines={[joinCommand(location.origin + location.pathname, tenant)]}
        />
      )}
      <div className="grid gap-1">
        <Choice label="Require approval of" value={approval} options={APPROVALS} onChange={setApproval} />
        <p className="text-xs text-muted">
          A new machine has no peers until an administrator approves it. Existing machines keep their state.
        </p>
      </div>
      <Checkbox
        label="Tailscale apps (preview)"
        hint="They need a range in 100.64.0.0/10; “Change range” moves the network there. Turning this off disconnects the apps that have joined."
        checked={apps}
        onChange={setApps}
      />
      {turnsAppsOn && <AnyRangeChoice checked={anyRange} onChange={setAnyRange} />}
      {apps && (
        <Checkbox
          label="Taildrop"
          hint="The apps of one user can send each other files. No access rule stops a file."
          checked={taildrop}
          onChange={setTaildrop}
        />
      )}
    </FormDialog>
  );
}
