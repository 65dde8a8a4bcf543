/** A device's new WireGuard file, with the steps that import it on each operating system. */
import { useState } from "react";
import type { DeviceFile } from "../../gen/cvlan/v1/node";
import type { OwnNode } from "../../gen/cvlan/v1/own_node";
import { Button } from "../../kit/button";
import { Dialog } from "../../kit/dialog";
import { Select } from "../../kit/field";
import { blobSave } from "../../lib/save";
import { configText } from "../node/config";
import { Scan } from "../node/device";
import { isPhoneSystem, ownSystem } from "./system";

const METHODS = {
  scan: { name: "Another phone or tablet", step: "In the app, tap + and scan the QR code below." },
  Android: { name: "This Android phone", step: "Download the file. In the app, tap + and import it." },
  iOS: { name: "This iPhone or iPad", step: "Download the file. In the app, tap + and create a tunnel from it." },
  Windows: { name: "Windows", step: "Download the file. In the app, choose Add Tunnel and open it." },
  macOS: { name: "macOS", step: "Download the file. Click the app's icon in the menu bar, and import it." },
};

type Method = keyof typeof METHODS;

const OPTIONS = Object.entries(METHODS).map(([id, { name }]) => ({ id, name }));

export type DeviceKind = "phone" | "computer";

/** A phone cannot scan its own screen. */
function methodFor(kind: DeviceKind): Method {
  const system = ownSystem();
  if (kind === "computer") return system === "macOS" ? system : "Windows";
  return isPhoneSystem(system) ? system : "scan";
}

export const WireGuardLink = () => (
  <a href="https://www.wireguard.com/install/" target="_blank" rel="noreferrer" className="text-accent underline">
    WireGuard app
  </a>
);

interface FileProps {
  node: OwnNode;
  file: DeviceFile;
  privateKey: string;
  kind?: DeviceKind;
  isReplacement?: boolean;
  onClose: () => void;
}

export function OwnFileDialog({ node, file, privateKey, kind = "phone", isReplacement = false, onClose }: FileProps) {
  const [method, setMethod] = useState(() => methodFor(kind));
  const config = configText(file, privateKey);
  const isScanned = method === "scan";
  return (
    <Dialog title={`Configuration of ${node.name}`} wide once onClose={onClose}>
      <div className="grid grid-cols-1 gap-4 px-5 py-4">
        <p role="alert" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
          The private key is shown only once. It was generated in this browser and is not stored.
        </p>
        <Select label="Steps for" value={method} options={OPTIONS} onChange={(id) => setMethod(id as Method)} />
        <ol className="list-decimal space-y-1.5 pl-5">
          <li>
            {isReplacement ? "Delete the old tunnel in the" : "Install the"} <WireGuardLink />.
          </li>
          <li>{METHODS[method].step}</li>
          <li>Turn the tunnel on{!isScanned && ", and delete the downloaded file"}.</li>
          {node.status === "pending_approval" && <li>Wait until an administrator approves {node.name}.</li>}
        </ol>
        {isScanned && <Scan config={config} name={node.name} peers={file.peerCount} />}
      </div>
      <footer className="sticky bottom-0 flex justify-end gap-2 border-t bg-ground px-5 py-3">
        <Button icon="save" variant={isScanned ? "plain" : "solid"} onClick={() => blobSave(file.fileName, config)}>
          Download the file
        </Button>
        <Button variant={isScanned ? "solid" : "plain"} onClick={onClose}>
          Done
        </Button>
      </footer>
    </Dialog>
  );
}
