/** Shows the cluster's backup, and downloads one. */
import { useState } from "react";
import type { BackupStatus } from "../../gen/cvlan/v1/system";
import { Dialog, DialogDone, FormDialog } from "../../kit/dialog";
import { dialogOpen } from "../../kit/open";
import { Fact } from "../../kit/panel";
import { age, bytes, plural } from "../../lib/format";
import { blobSave } from "../../lib/save";
import { useClusterRefresh } from "./api";
import { type Backup, backupRead } from "./backup-file";

export const backupOpen = () => dialogOpen((close) => <BackupDialog onClose={close} />);

const STATES: Readonly<Record<string, string>> = {
  none: "",
  scheduled: "without keys",
  directory_missing: "the directory is gone",
};

export function BackupFact({ backup, now }: { backup: BackupStatus; now: number }) {
  const place = backup.directory && `${backup.directory} on member ${backup.memberId}`;
  const details = [STATES[backup.state] ?? backup.state, place].filter(Boolean);
  const missing = plural(Number(backup.missingEvents), "event");
  return (
    <Fact term="Backup">
      <span className="wrap-anywhere">
        {backup.time ? `${age(backup.time, now)} old, lacks ${missing}` : "none known"}{" "}
        <span className="text-muted">{details.join(" · ")}</span>
      </span>
    </Fact>
  );
}

const TITLE = "Download a backup";

function BackupDialog({ onClose }: { onClose: () => void }) {
  const [backup, setBackup] = useState<Backup>();
  const refresh = useClusterRefresh();
  if (backup) return <BackupResult {...{ backup, onClose }} />;

  const download = async () => {
    const read = await backupRead();
    blobSave(read.name, read.content);
    setBackup(read);
    void refresh();
  };
  return (
    <FormDialog title={TITLE} action="Download" onClose={onClose} onSubmit={download}>
      <p>The backup contains the data of all tenants, including password hashes. Store it in a safe place.</p>
      <p>
        It contains no keys. A restore also needs a copy of <code className="mono">keys/</code> from a voter's data
        directory. Store that copy separately.
      </p>
    </FormDialog>
  );
}

function BackupResult({ backup: { name, content, isSigned }, onClose }: { backup: Backup; onClose: () => void }) {
  return (
    <Dialog title={TITLE} onClose={onClose}>
      <div className="grid gap-4 px-5 py-4">
        <p role="status" className="wrap-anywhere">
          Check that your browser has saved <span className="mono">{name}</span> ({bytes(content.size)}).
        </p>
        {!isSigned && (
          <p role="alert" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
            Too few voters were reachable to sign this backup, so it cannot be verified with their keys. Download
            another one later.
          </p>
        )}
      </div>
      <DialogDone onClose={onClose} />
    </Dialog>
  );
}
