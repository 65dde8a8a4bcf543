import type { User } from "../../api/types";
import { Button } from "../../kit/button";
import { Commands } from "../../kit/copy";
import { dialogOpen } from "../../kit/open";
import { Empty } from "../../kit/panel";
import { mayManageTenants } from "../user/model";
import { TenantCreateDialog } from "./dialogs";

export function FirstSteps({ user }: { user: User }) {
  return (
    <Empty alone title="Three steps to the first ping">
      <p className="text-muted">
        Create a tenant, a network in it, and a registration token for your machines. Start here or with cvlanctl:
      </p>
      <Commands
        label="Copy the commands"
        lines={[
          "cvlanctl tenant create acme",
          "cvlanctl -t acme cvlan create prod --ipv6 auto",
          "cvlanctl -t acme token create --cvlan prod --expires 24h",
        ]}
      />
      {mayManageTenants(user) && (
        <div>
          <Button
            variant="solid"
            icon="plus"
            onClick={() => dialogOpen((close) => <TenantCreateDialog onClose={close} />)}
          >
            New tenant
          </Button>
        </div>
      )}
    </Empty>
  );
}
