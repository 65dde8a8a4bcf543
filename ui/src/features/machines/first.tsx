import type { Cvlan, Tenant, User } from "../../api/types";
import { Button } from "../../kit/button";
import { Commands } from "../../kit/copy";
import { dialogOpen } from "../../kit/open";
import { Empty } from "../../kit/panel";
import { DeviceAddDialog } from "../node/device";
import { TokenCreateDialog } from "../token/dialogs";
import { mayManageNetworks } from "../user/model";

interface FirstProps {
  user: User;
  tenant: Tenant;
  /** The first network is the default. */
  cvlans: readonly Cvlan[];
}

export function FirstMachine({ user, tenant, cvlans }: FirstProps) {
  const [cvlan] = cvlans;
  if (!cvlan) return null;
  const title = `No machines in ${cvlans.length === 1 ? cvlan.name : tenant.slug} yet`;
  if (!mayManageNetworks(user)) {
    return (
      <Empty title={title}>
        <p className="text-muted">Machines join with a registration token. Ask an administrator to create one.</p>
      </Empty>
    );
  }
  return (
    <Empty title={title}>
      <p>
        Create a registration token here or with cvlanctl, then run its install command on the machine. The machine
        appears here when it joins.
      </p>
      <Commands
        label="Copy the command that creates a token"
        lines={[`cvlanctl -t ${tenant.slug} token create --cvlan ${cvlan.name} --expires 24h`]}
      />
      <div className="flex flex-wrap gap-2">
        <Button
          variant="solid"
          icon="key"
          onClick={() =>
            dialogOpen((close) => <TokenCreateDialog tenant={tenant} cvlanId={cvlan.id} onClose={close} />)
          }
        >
          Create token
        </Button>
        <Button
          icon="device"
          onClick={() => dialogOpen((close) => <DeviceAddDialog {...{ tenant, cvlans }} onClose={close} />)}
        >
          Add WireGuard device
        </Button>
      </div>
    </Empty>
  );
}
