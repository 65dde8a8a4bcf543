import { useState } from "react";
import { call, pathOf } from "../../api/call";
import { keysCreate } from "../../api/session";
import * as api from "../../gen/api";
import type { VRouter, VRouterAddResponse } from "../../gen/cvlan/v1/vrouter";
import { Commands } from "../../kit/copy";
import { Dialog, DialogDone, FormDialog, SecretLost } from "../../kit/dialog";
import { Choice, Field } from "../../kit/field";
import { Dot } from "../../kit/panel";
import { timeFull } from "../../lib/format";
import { Consequences } from "../consequences/list";
import { startCommands, useVrouters } from "./model";

const LIFETIMES = [
  ["3600", "1 hour"],
  ["86400", "1 day"],
  ["604800", "1 week"],
] as const;

/** The join token is shown only once. */
export function VRouterAddDialog({ onClose }: { onClose: () => void }) {
  const [name, setName] = useState("");
  const [lifetime, setLifetime] = useState<(typeof LIFETIMES)[number][0]>("3600");
  const [created, setCreated] = useState<VRouterAddResponse>();
  const [keys] = useState(keysCreate);
  if (created?.shownOnce)
    return <SecretLost title={`Start ${name}`} todo={`Remove vrouter ${name}`} onClose={onClose} />;
  if (created) return <JoinToken created={created} name={name} onClose={onClose} />;
  return (
    <FormDialog
      title="Add a vrouter"
      action="Create join token"
      ready={name !== ""}
      onClose={onClose}
      onSubmit={async () =>
        setCreated(await call(api.vrouterCreate, {}, { body: { name, expiresInSeconds: lifetime }, keys }))
      }
    >
      <p className="text-muted">
        A vrouter (virtual router) hosts the gateways of networks. Devices and machines must be able to reach it over
        UDP.
      </p>
      <Field
        label="Name"
        value={name}
        onChange={(value) => setName(value.toLowerCase())}
        placeholder="edge1"
        hint="a–z, 0–9 and -; unique in the cluster."
        maxLength={63}
        required
      />
      <Choice label="Token valid for" value={lifetime} options={LIFETIMES} onChange={setLifetime} />
    </FormDialog>
  );
}

interface JoinTokenProps {
  created: VRouterAddResponse;
  name: string;
  onClose: () => void;
}

function JoinToken({ created: { vrouter, joinToken }, name, onClose }: JoinTokenProps) {
  const [address, setAddress] = useState("");
  return (
    <Dialog title={`Start ${name}`} wide once onClose={onClose}>
      <div className="grid gap-4 px-5 py-4">
        <p role="alert" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
          The token is shown only once. It is valid for one use
          {vrouter?.expiresAt && `, until ${timeFull(vrouter.expiresAt)}`}.
        </p>
        <Field
          label={`Address of ${name} for devices and machines`}
          value={address}
          onChange={setAddress}
          placeholder="gw.example.net:51820"
          hint="The first gateway uses this UDP port, and each additional gateway the next port. It replaces HOST in the commands below."
        />
        <div className="grid gap-1">
          <p>Install vrouterd on its host, then run:</p>
          <Commands label="Copy the commands" tall lines={startCommands(joinToken, address)} />
        </div>
        <JoinStatus id={vrouter?.id ?? ""} name={name} />
      </div>
      <DialogDone onClose={onClose} />
    </Dialog>
  );
}

function JoinStatus({ id, name }: { id: string; name: string }) {
  const isHere = useVrouters().data?.items.some((each) => each.id === id && each.state === "joined");
  return (
    <p role="status" className="flex items-center gap-2.5 text-muted">
      <Dot state={isHere ? "on" : "none"} className={isHere ? "" : "breathe"} />
      {isHere
        ? `${name} has joined. To use it, open a network and select Set gateway.`
        : `Waiting for ${name} to join…`}
    </p>
  );
}

export function VRouterDrainDialog({ vrouter, onClose }: { vrouter: VRouter; onClose: () => void }) {
  const { id, name, draining } = vrouter;
  return (
    <FormDialog
      title={draining ? `Stop draining ${name}?` : `Drain vrouter ${name}?`}
      action={draining ? "Stop draining" : "Drain vrouter"}
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.vrouterUpdate, { vrouter: id }, { body: { draining: !draining }, reason });
        onClose();
      }}
    >
      <p>
        {draining
          ? "It can host gateways again. Gateways that were moved do not fail back automatically."
          : "Each gateway fails over to its standby vrouter, and its devices follow. Gateways without a standby stay on this vrouter."}
      </p>
    </FormDialog>
  );
}

export function VRouterRemoveDialog({ vrouter, onClose }: { vrouter: VRouter; onClose: () => void }) {
  const { id, name, state } = vrouter;
  const [typed, setTyped] = useState("");
  return (
    <FormDialog
      title={`Remove vrouter ${name}?`}
      action="Remove vrouter"
      danger
      ready={typed === name}
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.vrouterDelete, { vrouter: id }, { reason });
        onClose();
      }}
    >
      <Consequences of={pathOf(api.vrouterConsequenceList, { vrouter: id })} />
      <p>
        {state === "joined"
          ? "vrouterd stops on its host. To rejoin, it needs a new join token."
          : "It has not joined. Its join token becomes invalid."}
      </p>
      <Field label={`Type ${name} to confirm`} value={typed} onChange={setTyped} />
    </FormDialog>
  );
}
