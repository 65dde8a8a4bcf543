import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import * as api from "../../gen/api";
import type { OwnCvlanList, OwnDeviceResponse, OwnNode } from "../../gen/cvlan/v1/own_node";
import { FormDialog } from "../../kit/dialog";
import { Checkbox } from "../../kit/field";
import { utcOffset } from "../login/sso";
import { WITHOUT_DNS } from "../node/config";
import { useKeyPair } from "../node/keys";
import { type OwnDraft, OwnFields, requestOf } from "./fields";
import { type DeviceKind, OwnFileDialog } from "./file";
import { nameOfText, useOwnNodesRefresh } from "./model";

const NO_KEYS = "This browser cannot generate WireGuard keys. Use a current browser, over HTTPS.";

interface AddProps {
  kind: DeviceKind;
  /** Only the networks that accept devices. */
  options: OwnCvlanList;
  onClose: () => void;
}

export function OwnDeviceAddDialog({ kind, options, onClose }: AddProps) {
  const refresh = useOwnNodesRefresh();
  const [draft, setDraft] = useState<OwnDraft>({ name: "", cvlan: "", tags: "" });
  const [omitsDns, setOmitsDns] = useState(false);
  const [keys] = useState(keysCreate);
  const pair = useKeyPair();
  const [{ node, file }, setCreated] = useState<OwnDeviceResponse>({});
  if (node && file && pair) return <OwnFileDialog {...{ node, file, kind, onClose }} privateKey={pair.privateKey} />;

  return (
    <FormDialog
      title={`Add a ${kind}`}
      refusal={pair === null && NO_KEYS}
      action={`Add ${kind}`}
      ready={nameOfText(draft.name) !== "" && pair !== undefined}
      onClose={onClose}
      onSubmit={async () => {
        if (!pair) return;
        const body = { ...requestOf(draft, options), wgPublicKey: pair.publicKey, utcOffset: utcOffset() };
        // Earlier controllers reject the parameter.
        setCreated(await call(api.ownNodeCreate, { noDns: omitsDns || undefined }, { body, keys }));
        void refresh();
      }}
    >
      <p className="text-muted">The next step shows its configuration for the WireGuard app.</p>
      <OwnFields {...{ draft, options }} onChange={setDraft} />
      <Checkbox label="Omit DNS" hint={WITHOUT_DNS} checked={omitsDns} onChange={setOmitsDns} />
    </FormDialog>
  );
}

export function OwnKeyDialog({ node, onClose }: { node: OwnNode; onClose: () => void }) {
  const refresh = useOwnNodesRefresh();
  const pair = useKeyPair();
  const [{ file }, setReplaced] = useState<OwnDeviceResponse>({});
  if (file && pair) return <OwnFileDialog {...{ node, file, onClose }} privateKey={pair.privateKey} isReplacement />;

  return (
    <FormDialog
      title={`New key for ${node.name}?`}
      refusal={pair === null && NO_KEYS}
      action="Replace the key"
      ready={pair !== undefined}
      onClose={onClose}
      onSubmit={async () => {
        if (!pair) return;
        setReplaced(await call(api.ownNodeConfigReplace, { node: node.id }, { body: { wgPublicKey: pair.publicKey } }));
        void refresh();
      }}
    >
      <p>
        You get a current configuration for the WireGuard app. {node.name} keeps its address, and needs no new approval.{" "}
        Its expiry date also stays; “Renew” extends that.
      </p>
      <p>The old configuration stops working immediately. If you are on that device, turn its tunnel off first.</p>
    </FormDialog>
  );
}

export function OwnRemoveDialog({ node, onClose }: { node: OwnNode; onClose: () => void }) {
  const refresh = useOwnNodesRefresh();
  const [isLost, setLost] = useState(false);
  return (
    <FormDialog
      title={`Remove ${node.name}?`}
      action="Remove"
      danger
      onClose={onClose}
      onSubmit={async () => {
        await call(api.ownNodeDelete, { node: node.id, lost: isLost || undefined });
        await refresh();
        onClose();
      }}
    >
      <p>
        It is disconnected from {node.cvlan} immediately, and its address is released. To reconnect it, add it again.
      </p>
      <Checkbox
        label="It was lost or stolen"
        hint="Its key is revoked. Only an administrator can let it back in."
        checked={isLost}
        onChange={setLost}
      />
    </FormDialog>
  );
}
