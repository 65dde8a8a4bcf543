import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import * as api from "../../gen/api";
import type { RelayAddResponse, RelaySetup, StandaloneRelay } from "../../gen/cvlan/v1/relay";
import { Commands } from "../../kit/copy";
import { Dialog, DialogDone, FormDialog, SecretLost } from "../../kit/dialog";
import { Field } from "../../kit/field";
import { useClusterRefresh } from "../system/api";

/** The key is shown only once. */
export function RelayAddDialog({ onClose }: { onClose: () => void }) {
  const [name, setName] = useState("");
  const [typed, setTyped] = useState("");
  const [created, setCreated] = useState<RelayAddResponse>();
  const [keys] = useState(keysCreate);
  const refresh = useClusterRefresh();
  if (created?.setup) return <Setup name={name} setup={created.setup} onClose={onClose} />;
  if (created) return <SecretLost what="key" title={`Start ${name}`} todo={`Remove relay ${name}`} onClose={onClose} />;
  const endpoints = typed.split(/[\s,]+/).filter(Boolean);
  return (
    <FormDialog
      title="Add a stand-alone relay"
      action="Add relay"
      ready={name !== "" && endpoints.length > 0}
      onClose={onClose}
      onSubmit={async () => {
        setCreated(await call(api.relayCreate, {}, { body: { name, endpoints }, keys }));
        void refresh();
      }}
    >
      <p className="text-muted">
        It stores nothing, and never connects to a controller. The machines of all tenants use it; apps cannot.
      </p>
      <Field
        label="Name"
        value={name}
        onChange={(value) => setName(value.toLowerCase())}
        placeholder="fra"
        hint="a–z, 0–9 and -; unique in the cluster."
        maxLength={63}
        required
      />
      <Field
        label="Endpoints"
        value={typed}
        onChange={setTyped}
        placeholder="fra.example.net"
        hint="Up to four HOST or HOST:PORT, separated by commas. The default UDP port is 8444."
        required
      />
    </FormDialog>
  );
}

function Setup({ name, setup, onClose }: { name: string; setup: RelaySetup; onClose: () => void }) {
  return (
    <Dialog title={`Start ${name}`} wide once onClose={onClose}>
      <div className="grid gap-4 px-5 py-4">
        <p role="alert" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
          The key is shown only once. Keep it secret: its holder can use the relay's bandwidth.
        </p>
        <div className="grid gap-1">
          <p>On its host, open UDP port {setup.udpPort}, and run as root:</p>
          <Commands label="Copy the commands that store the key" lines={setup.configure} />
        </div>
        <div className="grid gap-1">
          <p>Then start it, with the package cvlan-controller:</p>
          <Commands label="Copy the command for the package" lines={[setup.startPackage]} />
        </div>
        <div className="grid gap-1">
          <p>Or with the container image:</p>
          <Commands label="Copy the command for the container" lines={[setup.startContainer]} />
        </div>
      </div>
      <DialogDone onClose={onClose} />
    </Dialog>
  );
}

export function RelayRemoveDialog({ relay, onClose }: { relay: StandaloneRelay; onClose: () => void }) {
  const refresh = useClusterRefresh();
  return (
    <FormDialog
      title={`Remove relay ${relay.name}?`}
      action="Remove relay"
      danger
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.relayDelete, { relay: relay.id }, { reason });
        void refresh();
        onClose();
      }}
    >
      <p>Machines move to other relays. This needs no access to its host, which you can shut down afterwards.</p>
    </FormDialog>
  );
}
