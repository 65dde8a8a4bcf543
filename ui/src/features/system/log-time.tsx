/** Sets the log's time back after a controller's clock was ahead. */
import { useState } from "react";
import { call } from "../../api/call";
import * as api from "../../gen/api";
import { FormDialog } from "../../kit/dialog";
import { Checkbox } from "../../kit/field";
import { dialogOpen } from "../../kit/open";
import { useClusterRefresh } from "./api";

export const timeRepairOpen = () => dialogOpen((close) => <TimeRepairDialog onClose={close} />);

function TimeRepairDialog({ onClose }: { onClose: () => void }) {
  const [isChecked, setChecked] = useState(false);
  const refresh = useClusterRefresh();
  const repair = async (reason: string) => {
    await call(api.logTimeRepair, {}, { reason });
    await refresh();
    onClose();
  };
  return (
    <FormDialog
      title="Reset the log's time?"
      action="Reset the time"
      danger
      ready={isChecked}
      askReason
      onClose={onClose}
      onSubmit={repair}
    >
      <p>New events will have the time of the leader's clock. Existing events keep their timestamps.</p>
      <p>Tokens keep their expiry. Afterwards, delete those that last too long because the clock was ahead.</p>
      <Checkbox label="The controllers' clocks are correct" checked={isChecked} onChange={setChecked} />
    </FormDialog>
  );
}
