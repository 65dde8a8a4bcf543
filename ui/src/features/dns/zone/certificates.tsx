/** What a record in the public zone grants: in the list, in its form, and as commands for its machines. */
import { isPast } from "../../../api/past";
import { filled, type Node } from "../../../api/types";
import { DNS_CERTIFICATES } from "../../../gen/api";
import type { DnsName } from "../../../gen/cvlan/v1/dns";
import { Commands } from "../../../kit/copy";
import { Dialog, DialogDone } from "../../../kit/dialog";
import { dialogOpen } from "../../../kit/open";
import { ProblemBox } from "../../../kit/problem";
import { moment, timeFull } from "../../../lib/format";
import { useMinute } from "../../../lib/hooks";
import { certbotCommand, certificateName, useZone } from "./model";

interface RecordProps {
  record: DnsName;
  machines: ReadonlyMap<string, Node>;
}

export function CertificateFacts({ record, machines }: RecordProps) {
  const now = useMinute();
  const { nodes, lastChallengeAt: at, lastChallengeNode } = filled(DNS_CERTIFICATES, record.certificates ?? {});
  const explain = () => dialogOpen((close) => <CommandsDialog {...{ record, machines }} onClose={close} />);
  return (
    <p className="basis-full text-sm text-muted">
      {nodes.length > 0 ? `${nodes.join(", ")} can obtain certificates. ` : "No target can obtain certificates. "}
      {at ? (
        <span title={timeFull(at)}>
          Last challenge: {moment(at, now)}, by {lastChallengeNode || "a deleted machine"}.{" "}
        </span>
      ) : (
        nodes.length > 0 && "No challenge yet. "
      )}
      {nodes.length > 0 && !isPast() && (
        <button
          type="button"
          aria-label={`Show command for ${record.name}`}
          className="font-medium text-accent hover:underline touch:-my-2.5 touch:py-2.5"
          onClick={explain}
        >
          Show command
        </button>
      )}
    </p>
  );
}

function CommandsDialog({ record, machines, onClose }: RecordProps & { onClose: () => void }) {
  const { name, nodes, nodeIds } = record;
  const entitled = record.certificates?.nodes ?? [];
  const apps = entitled.filter((node) => machines.get(nodeIds[nodes.indexOf(node)] ?? "")?.app);
  const agents = entitled.filter((node) => !apps.includes(node));
  const isWildcard = name.startsWith("*.");
  return (
    <Dialog title="Obtain a certificate" wide onClose={onClose}>
      <div className="grid gap-2 px-5 py-4 wrap-anywhere">
        {agents.length > 0 && (
          <>
            <p>Run this on {agents.join(", ")}. The private key stays there, and certbot renews the certificate.</p>
            <Commands lines={[certbotCommand(name)]} label="Copy the certbot command" />
          </>
        )}
        {apps.length > 0 && isWildcard && (
          <p>Apps cannot order a wildcard. Add an exact record for {apps.join(", ")}.</p>
        )}
        {apps.length > 0 && !isWildcard && (
          <>
            <p>Run this on {apps.join(", ")}, and repeat it to renew the certificate.</p>
            <Commands lines={[`tailscale cert ${name}`]} label="Copy the tailscale command" />
          </>
        )}
      </div>
      <DialogDone onClose={onClose} />
    </Dialog>
  );
}

/** For the form of a record. `isKnown` is false until the zone is loaded, and the form must not be saved before. */
export function useGrantNotice(tenant: string, record: string) {
  const { data, error, refetch } = useZone(tenant);
  const name = certificateName(record, data?.items[0]?.name);
  const notice = name ? (
    <p role="status" className="rounded-lg bg-warn-wash px-3 py-2 wrap-anywhere">
      This record is a grant: its machines can obtain certificates for {name} and *.{name}. A certificate makes the name
      public, and stays valid after you remove its machine from the record.
    </p>
  ) : (
    <ProblemBox error={error} onRetry={() => void refetch()} />
  );
  return { notice, isKnown: data !== undefined };
}
