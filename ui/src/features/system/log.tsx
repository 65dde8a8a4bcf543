import { useMutation } from "@tanstack/react-query";
import { call } from "../../api/call";
import type { ClusterStatus, LogVerification } from "../../api/types";
import * as api from "../../gen/api";
import { Button } from "../../kit/button";
import { CopyIcon } from "../../kit/copy";
import { Icon } from "../../kit/icon";
import { Fact } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { count, plural, seconds, short } from "../../lib/format";
import { BackupFact, backupOpen } from "./backup";

function Hash({ text, what }: { text: string; what: string }) {
  if (!text) return <span className="text-muted">–</span>;
  return (
    <span className="flex min-w-0 items-center gap-1">
      <span className="mono line" title={text}>
        {text}
      </span>
      <CopyIcon text={text} label={`Copy ${what}`} />
    </span>
  );
}

export function LogFacts({ cluster, now, mayWrite }: { cluster: ClusterStatus; now: number; mayWrite: boolean }) {
  const lag = Number(cluster.checkpoint.split(".")[1] ?? 0) - Number(cluster.viewCheckpoint.split(".")[1] ?? 0);
  return (
    <section aria-labelledby="log" className="grid grid-cols-1 gap-3">
      <h2 id="log" className="heading">
        Log
      </h2>
      <dl>
        <Fact term="Version">
          {cluster.version} <span className="text-muted">up {seconds(Number(cluster.uptimeSeconds))}</span>
        </Fact>
        {cluster.backup && <BackupFact backup={cluster.backup} now={now} />}
        <Fact term="Checkpoint">
          <Hash text={cluster.checkpoint} what="the checkpoint" />
        </Fact>
        <Fact term="Merkle root">
          <Hash text={cluster.root} what="the Merkle root" />
        </Fact>
        <Fact term="State digest">
          {Number(cluster.digestSeq) > 0 ? (
            <span>
              <span className="mono">{short(cluster.digest, 16)}</span>
              <span className="text-muted"> at #{count(Number(cluster.digestSeq))}</span>
            </span>
          ) : (
            <span className="text-muted">no checkpoint yet</span>
          )}
        </Fact>
        {cluster.viewCheckpoint && (
          <Fact term="SQL view">{lag > 0 ? `${plural(lag, "event")} behind` : "up to date"}</Fact>
        )}
        {cluster.postgres && (
          <Fact term="PostgreSQL view">
            {!cluster.postgres.up
              ? "unreachable"
              : cluster.postgres.writer
                ? "written by this controller"
                : "not written by this controller"}{" "}
            <span className="text-muted">{cluster.postgres.url}</span>
          </Fact>
        )}
        <Fact term="CA">
          <Hash text={cluster.caFingerprint} what="the CA's fingerprint" />
        </Fact>
      </dl>
      <Verify />
      {mayWrite && (
        <div className="flex flex-wrap items-center gap-3">
          <Button icon="save" onClick={backupOpen}>
            Download a backup…
          </Button>
          <span className="text-muted">Saves the state of the cluster, and all retained events.</span>
        </div>
      )}
    </section>
  );
}

function Verify() {
  const verify = useMutation({ mutationFn: () => call(api.logVerify, {}) });
  return (
    <div className="grid grid-cols-1 gap-3">
      <div className="flex flex-wrap items-center gap-3">
        <Button icon="shield" disabled={verify.isPending} onClick={() => verify.mutate()}>
          {verify.isPending ? "Replaying…" : "Verify the log"}
        </Button>
        <span className="text-muted">
          Replays all retained events, and compares the Merkle root and the state digest.
        </span>
      </div>
      <ProblemBox error={verify.error} />
      {verify.data && <Verdict verdict={verify.data} />}
    </div>
  );
}

function Verdict({ verdict }: { verdict: LogVerification }) {
  const from = Number(verdict.fromSeq);
  const before = from > 1 ? `, starting at event ${count(from)}; earlier events were compacted into a snapshot` : "";
  return (
    <div
      role="status"
      className={`rounded-lg border px-3.5 py-2.5 ${verdict.ok ? "border-ok/35" : "border-bad/40 bg-bad-wash"}`}
    >
      <p className={`flex items-center gap-1.5 font-semibold ${verdict.ok ? "text-ok" : "text-bad"}`}>
        <Icon name={verdict.ok ? "check" : "close"} />
        {verdict.ok ? (from > 1 ? "The retained log is intact" : "The log is intact") : "Log verification failed"}
      </p>
      <p className="mt-0.5 text-muted">
        {verdict.problem ||
          `${plural(Number(verdict.events) + 1 - from, "event")} replayed in ${count(Number(verdict.millis))} ms${before}.`}
      </p>
      {verdict.root && (
        <p className="mono mt-1 truncate text-muted">
          root {short(verdict.root, 16)} · digest {short(verdict.digest, 16)}
        </p>
      )}
    </div>
  );
}
