/** A network's switch for flow logs. */
import { useState } from "react";
import { call } from "../../api/call";
import type { Cvlan, User } from "../../api/types";
import * as api from "../../gen/api";
import { IconButton } from "../../kit/button";
import { FormDialog } from "../../kit/dialog";
import { Choice } from "../../kit/field";
import { dialogOpen } from "../../kit/open";
import { maySwitchFlowLogs } from "../user/model";
import { cvlanParams, useCvlans } from "./model";

const MODES = [
  ["off", "Off"],
  ["on", "On"],
  ["internet", "On, with internet"],
] as const;

const EFFECTS: Readonly<Record<string, string>> = {
  off: "Machines record nothing. Existing records stay until they expire.",
  on: "Machines report the ends, ports and counters of their connections. Destinations behind exit nodes are recorded only as “internet”.",
  internet:
    "Machines also report each address that they reach through an exit node. This reveals the sites that users visit.",
};

const modeOf = ({ flowLogs = "off" }: Cvlan) => flowLogs;

export const flowLogsOpen = (cvlan: Cvlan, initial = modeOf(cvlan)) =>
  dialogOpen((close) => <FlowLogsDialog {...{ cvlan, initial }} onClose={close} />);

export function FlowLogsFact({ user, cvlan }: { user: User; cvlan: Cvlan }) {
  return (
    <span className="flex items-start gap-1">
      {MODES.find(([mode]) => mode === modeOf(cvlan))?.[1]}
      {maySwitchFlowLogs(user) && (
        <IconButton icon="edit" label="Change flow logs" className="-my-1" onClick={() => flowLogsOpen(cvlan)} />
      )}
    </span>
  );
}

function FlowLogsDialog({ cvlan, initial, onClose }: { cvlan: Cvlan; initial: string; onClose: () => void }) {
  const [flowLogs, setFlowLogs] = useState(initial);
  const { refetch } = useCvlans(cvlan.tenantId);
  return (
    <FormDialog
      title={`Flow logs in ${cvlan.name}`}
      action="Save"
      ready={flowLogs !== modeOf(cvlan)}
      askReason
      onClose={onClose}
      onSubmit={async (reason) => {
        await call(api.cvlanUpdate, cvlanParams(cvlan), { body: { flowLogs }, reason });
        await refetch();
        onClose();
      }}
    >
      <Choice label="Record connections" value={flowLogs} options={MODES} onChange={setFlowLogs} />
      <p aria-live="polite">{EFFECTS[flowLogs]}</p>
      <p className="text-muted">
        Administrators and auditors can read the records. “My machines” tells each owner about the recording.
      </p>
    </FormDialog>
  );
}
