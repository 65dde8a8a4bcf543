/** How a user adds a machine, for each operating system. */
import type { ReactNode } from "react";
import type { User } from "../../api/types";
import type { OwnCvlanList } from "../../gen/cvlan/v1/own_node";
import { Button } from "../../kit/button";
import { Commands } from "../../kit/copy";
import { Icon, type IconName } from "../../kit/icon";
import { dialogOpen } from "../../kit/open";
import { AppSteps } from "./app-steps";
import { OwnDeviceAddDialog } from "./dialogs";
import { NO_SELF_SERVICE } from "./fields";
import { type DeviceKind, WireGuardLink } from "./file";
import { forApps, joinCommand, tenantOf } from "./model";
import { Packages } from "./packages";
import { ownSystem } from "./system";

export const CARD = "rounded-xl border bg-panel";

export function AddSections({ user, options }: { user: User; options: OwnCvlanList }) {
  if (options.items.length === 0) return <p className="text-muted">{NO_SELF_SERVICE}</p>;

  const acceptsApps = forApps(options).items.length > 0;
  const forDevices = { ...options, items: options.items.filter(({ acceptsDevices }) => acceptsDevices) };
  const acceptsDevices = forDevices.items.length > 0;
  const isOnLinux = ownSystem() === "Linux";
  return (
    <>
      {acceptsApps && (
        <Section icon="laptop" title="Add a laptop or phone with the Tailscale app">
          <AppSteps tenant={tenantOf(user)} />
        </Section>
      )}
      {isOnLinux && <LinuxSection user={user} />}
      {acceptsDevices && <DeviceSection kind="phone" options={forDevices} />}
      {acceptsDevices && <DeviceSection kind="computer" options={forDevices} />}
      {!acceptsDevices && !acceptsApps && (
        <Section icon="device" title="Add a phone, a Mac or a Windows computer">
          <p className="text-muted">
            These connect through a gateway, and your networks have none. Ask an administrator to set one.
          </p>
        </Section>
      )}
      {!isOnLinux && <LinuxSection user={user} />}
    </>
  );
}

const DEVICES = {
  phone: { icon: "device", title: "Add a phone or tablet", systems: "Android and iOS" },
  computer: { icon: "laptop", title: "Add a Mac or a Windows computer", systems: "macOS and Windows" },
} as const;

function DeviceSection({ kind, options }: { kind: DeviceKind; options: OwnCvlanList }) {
  const { icon, title, systems } = DEVICES[kind];
  const open = () => dialogOpen((close) => <OwnDeviceAddDialog {...{ kind, options }} onClose={close} />);
  return (
    <Section {...{ icon, title }}>
      <div className="flex flex-wrap items-center justify-between gap-x-4 gap-y-2">
        <p className="text-muted">
          {systems} use the <WireGuardLink />.
        </p>
        <Button icon="plus" onClick={open}>
          Add a {kind}
        </Button>
      </div>
    </Section>
  );
}

function LinuxSection({ user }: { user: User }) {
  return (
    <Section icon="laptop" title="Add a Linux machine">
      <p className="text-muted">
        Install the package cvlan on the machine, then run this command there. It asks you to confirm in a browser.
      </p>
      <Commands
        label="Copy the join command"
        lines={[joinCommand(location.origin + location.pathname, tenantOf(user))]}
      />
      <Packages />
    </Section>
  );
}

function Section({ icon, title, children }: { icon: IconName; title: string; children: ReactNode }) {
  return (
    <section className={`${CARD} grid grid-cols-1 gap-2 p-4`}>
      <h2 className="flex items-center gap-2 text-base font-semibold">
        <Icon name={icon} className="text-muted" />
        {title}
      </h2>
      {children}
    </section>
  );
}
