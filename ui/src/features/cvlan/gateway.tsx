import { useState } from "react";
import { call, pathOf } from "../../api/call";
import type { Cvlan, User } from "../../api/types";
import * as api from "../../gen/api";
import type { Gateway } from "../../gen/cvlan/v1/vrouter";
import { IconButton } from "../../kit/button";
import { CopyIcon } from "../../kit/copy";
import { FormDialog } from "../../kit/dialog";
import { Field, Select } from "../../kit/field";
import { dialogOpen } from "../../kit/open";
import { plural, words } from "../../lib/format";
import { Consequences } from "../consequences/list";
import { useGateway } from "../gateway";
import { mayManageNetworks, mayReadCluster } from "../user/model";
import { useVrouters } from "../vrouter/model";
import { cvlanParams } from "./model";

/** The active vrouter and its standby. */
const VROUTERS_MAX = 2;

interface GatewayProps {
  cvlan: Cvlan;
  user: User;
}

/** The gateway's settings. `PathList` shows its state. */
export function GatewayFact({ cvlan, user }: GatewayProps) {
  const { data, error } = useGateway(cvlan);
  const mayWrite = mayManageNetworks(user);
  const gateway = data?.items[0];
  const set = () => dialogOpen((close) => <GatewaySetDialog {...{ cvlan, user, gateway }} onClose={close} />);
  if (!data) return <span className="text-muted">{error ? "unknown" : "…"}</span>;
  if (!gateway) {
    return (
      <span className="text-muted">
        none
        {mayWrite && (
          <button type="button" onClick={set} className="ml-2 font-medium text-accent hover:underline touch:py-2.5">
            Set gateway{" "}
          </button>
        )}
      </span>
    );
  }
  const { endpoint, nodeId, deviceCount } = gateway;
  const unset = () => dialogOpen((close) => <GatewayUnsetDialog cvlan={cvlan} onClose={close} />);
  return (
    <span className="flex items-start gap-1">
      <span className="min-w-0 flex-1">
        <span className="wrap-anywhere">{gateway.vrouters.toSorted().join(", ")}</span>
        <span className="flex min-w-0 items-center gap-1">
          <span className="mono line">{endpoint}</span>
          <CopyIcon text={endpoint} label="Copy the gateway's endpoint" />
        </span>
        <span className="block text-muted">
          {nodeId ? `${plural(deviceCount, "device")} behind it` : "waiting for its vrouter"}
        </span>
        <BackupDns gateway={gateway} />
      </span>
      {mayWrite && (
        <span className="flex shrink-0">
          <IconButton icon="edit" label="Change the gateway" onClick={set} />
          <IconButton icon="trash" label="Remove gateway" onClick={unset} />
        </span>
      )}
    </span>
  );
}

/** Earlier controllers report neither the server nor a reason. */
function BackupDns({ gateway: { backupDns, noBackupDnsReason } }: { gateway: Gateway }) {
  if (!backupDns)
    return noBackupDnsReason && <span className="block text-muted">No backup DNS: {noBackupDnsReason}</span>;
  const { address, vrouter, endpoint, fault } = backupDns;
  return (
    <span className="block wrap-anywhere text-muted">
      Backup DNS: {address} on {vrouter}, UDP {endpoint}
      {fault && <span className="block text-warn first-letter:uppercase">{fault.detail}</span>}
    </span>
  );
}

interface SetProps extends GatewayProps {
  gateway: Gateway | undefined;
  onClose: () => void;
}

function GatewaySetDialog({ cvlan, user, gateway, onClose }: SetProps) {
  const mayChoose = mayReadCluster(user);
  const vrouters = useVrouters(mayChoose);
  const [typed, setTyped] = useState((gateway?.vrouters ?? []).join(" "));
  const { refetch } = useGateway(cvlan);
  const names = words(typed);
  const joined = (vrouters.data?.items ?? []).filter(({ state }) => state === "joined");
  return (
    <FormDialog
      title={`Gateway of ${cvlan.name}`}
      refusal={
        vrouters.data &&
        joined.length === 0 &&
        "No vrouter has joined yet. Add one on the Vrouters page, then start it on its host."
      }
      action="Set gateway"
      ready={names.length > 0 && names.length <= VROUTERS_MAX}
      onClose={onClose}
      onSubmit={async () => {
        await call(api.gatewaySet, cvlanParams(cvlan), { body: { vrouters: names } });
        await refetch();
        onClose();
      }}
    >
      <p>
        {gateway
          ? "Only the current vrouters hold the gateway's private key. To replace all of them, remove the gateway first. Each device then needs a new WireGuard configuration."
          : "New WireGuard devices, such as phones and printers, connect through the gateway. Their configuration stays valid when you add machines. Existing devices keep their current path."}
      </p>
      {mayChoose ? (
        <Choices
          names={names}
          known={joined.map(({ name }) => name)}
          onChange={(chosen) => setTyped(chosen.join(" "))}
        />
      ) : (
        <Field
          label="Vrouters"
          value={typed}
          onChange={(value) => setTyped(value.toLowerCase())}
          placeholder="edge1"
          hint="One or two names, separated by a space. Ask a superadmin for the names."
          required
        />
      )}
    </FormDialog>
  );
}

interface ChoicesProps {
  names: readonly string[];
  known: readonly string[];
  onChange: (names: readonly string[]) => void;
}

function Choices({ names: [first = "", second = ""], known, onChange }: ChoicesProps) {
  const options = (none: string, other: string) => [
    { id: "", name: none },
    ...known.filter((name) => name !== other).map((name) => ({ id: name, name })),
  ];
  const change = (...names: string[]) => onChange(names.filter(Boolean));
  return (
    <>
      <Select
        label="Vrouter"
        value={first}
        options={options("Choose a vrouter", second)}
        onChange={(name) => change(name, second)}
      />
      {first && known.length > 1 && (
        <Select
          label="Standby vrouter, for failover"
          value={second}
          options={options("None", first)}
          onChange={(name) => change(first, name)}
        />
      )}
    </>
  );
}

interface UnsetProps {
  cvlan: Cvlan;
  onClose: () => void;
}

function GatewayUnsetDialog({ cvlan, onClose }: UnsetProps) {
  const { refetch } = useGateway(cvlan);
  return (
    <FormDialog
      title={`Remove the gateway of ${cvlan.name}?`}
      action="Remove gateway"
      danger
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.gatewayDelete, cvlanParams(cvlan), { reason });
        await refetch();
        onClose();
      }}
    >
      <Consequences of={pathOf(api.gatewayConsequenceList, cvlanParams(cvlan))} />
      <p>
        Its key is deleted. A new gateway for {cvlan.name} gets a new key, so each device will need a new WireGuard
        configuration.
      </p>
    </FormDialog>
  );
}
