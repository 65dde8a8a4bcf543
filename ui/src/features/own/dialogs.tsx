import { useEffect, useState } from "react";
import { keysCreate } from "../../api/session";
import type { OwnCvlanList, OwnDeviceResponse, OwnNode } from "../../gen/cvlan/v1/own_node";
import { Button } from "../../kit/button";
import { Dialog, FormDialog } from "../../kit/dialog";
import { Checkbox } from "../../kit/field";
import { textSave } from "../../lib/save";
import { configText, WITHOUT_DNS } from "../node/config";
import { Scan } from "../node/device";
import { type KeyPair, keyPairMake } from "../node/keys";
import { ownDeviceAdd, ownNodeDelete, useOwnNodesRefresh } from "./api";
import { type OwnDraft, OwnFields, requestOf } from "./fields";

/** `options` has only the networks that accept devices. */
export function PhoneAddDialog({ options, onClose }: { options: OwnCvlanList; onClose: () => void }) {
  const refresh = useOwnNodesRefresh();
  const [draft, setDraft] = useState<OwnDraft>({ name: "", cvlan: "", tags: "" });
  const [omitsDns, setOmitsDns] = useState(false);
  const [keys] = useState(keysCreate);
  // The pair is stable, so that a retry is the same request. Null if this browser cannot generate keys.
  const [pair, setPair] = useState<KeyPair | null>();
  useEffect(() => void keyPairMake().then((created) => setPair(created ?? null)), []);
  const [{ node, file }, setCreated] = useState<OwnDeviceResponse>({});
  if (node && file && pair) {
    const config = configText(file, pair.privateKey);
    return (
      <Dialog title={`Configuration of ${node.name}`} wide once onClose={onClose}>
        <div className="grid grid-cols-1 gap-4 px-5 py-4">
          <p role="alert" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
            The private key is shown only once. It was generated in this browser and is not stored.
          </p>
          <Scan config={config} name={node.name} peers={file.peerCount} />
          {node.status === "pending_approval" && <p>The phone connects when an administrator approves it.</p>}
        </div>
        <footer className="sticky bottom-0 flex justify-end gap-2 border-t bg-ground px-5 py-3">
          <Button icon="save" onClick={() => textSave(file.fileName, config)}>
            Download the file
          </Button>
          <Button variant="solid" onClick={onClose}>
            Done
          </Button>
        </footer>
      </Dialog>
    );
  }
  return (
    <FormDialog
      title="Add a phone"
      refusal={pair === null && "This browser cannot generate WireGuard keys. Use a current browser, over HTTPS."}
      action="Add phone"
      ready={draft.name !== "" && pair !== undefined}
      onClose={onClose}
      onSubmit={async () => {
        if (!pair) return;
        setCreated(await ownDeviceAdd({ ...requestOf(draft, options), wgPublicKey: pair.publicKey }, omitsDns, keys));
        void refresh();
      }}
    >
      <p className="text-muted">
        Install the WireGuard app on the phone or tablet. The next step shows a QR code for it.
      </p>
      <OwnFields {...{ draft, options }} onChange={setDraft} />
      <Checkbox label="Omit DNS" hint={WITHOUT_DNS} checked={omitsDns} onChange={setOmitsDns} />
    </FormDialog>
  );
}

export function OwnRemoveDialog({ node, onClose }: { node: OwnNode; onClose: () => void }) {
  const refresh = useOwnNodesRefresh();
  return (
    <FormDialog
      title={`Remove ${node.name}?`}
      action="Remove"
      danger
      onClose={onClose}
      onSubmit={async () => {
        await ownNodeDelete(node);
        await refresh();
        onClose();
      }}
    >
      <p>
        It is disconnected from {node.cvlan} immediately, and its address is released. To reconnect it, add it again.
      </p>
    </FormDialog>
  );
}
