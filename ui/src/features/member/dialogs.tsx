import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import type { Member, MemberAddResponse } from "../../api/types";
import * as api from "../../gen/api";
import { Commands } from "../../kit/copy";
import { Dialog, DialogDone, FormDialog, SecretLost } from "../../kit/dialog";
import { Checkbox, Choice, Field, Select } from "../../kit/field";
import { Dot } from "../../kit/panel";
import { plural, timeFull } from "../../lib/format";
import { useNow } from "../../lib/hooks";
import { CLUSTER_WATCH_MS, useCluster, useClusterRefresh } from "../system/api";
import {
  joinCommand,
  leaderOf,
  memberIsIn,
  memberPart,
  PART_WORDS,
  promotionRefusal,
  quorumOf,
  quorumSentence,
  quorumWithout,
  removalRefusal,
  successors,
} from "./model";

const LIFETIMES = [
  ["3600", "1 hour"],
  ["86400", "1 day"],
  ["604800", "1 week"],
] as const;

/** The join token is shown only once. */
export function MemberAddDialog({ onClose }: { onClose: () => void }) {
  const [name, setName] = useState("");
  const [lifetime, setLifetime] = useState<(typeof LIFETIMES)[number][0]>("3600");
  const [permanent, setPermanent] = useState(false);
  const [created, setCreated] = useState<MemberAddResponse>();
  const [keys] = useState(keysCreate);
  const refresh = useClusterRefresh();
  if (created?.shownOnce)
    return <SecretLost title={`Start ${name}`} todo={`Remove controller ${name}`} onClose={onClose} />;
  if (created) return <JoinToken created={created} name={name} onClose={onClose} />;
  return (
    <FormDialog
      title="Add a controller"
      action="Create join token"
      ready={name !== ""}
      onClose={onClose}
      onSubmit={async () => {
        const body = { name, expiresInSeconds: lifetime, ...(permanent && { permanentLearner: true }) };
        setCreated(await call(api.memberCreate, {}, { body, keys }));
        void refresh();
      }}
    >
      <p className="text-muted">
        A new controller joins as a learner, a non-voting replica. It is promoted automatically when that gives the
        cluster 3 or 5 voters.
      </p>
      <Field
        label="Name"
        value={name}
        onChange={(value) => setName(value.toLowerCase())}
        placeholder="m2"
        hint="a–z, 0–9 and -; unique in the cluster."
        maxLength={63}
        required
      />
      <Choice label="Token valid for" value={lifetime} options={LIFETIMES} onChange={setLifetime} />
      <Checkbox
        label="Permanent learner"
        hint="It is never promoted, and does not receive the cluster's keys. For a remote location."
        checked={permanent}
        onChange={setPermanent}
      />
    </FormDialog>
  );
}

interface JoinTokenProps {
  created: MemberAddResponse;
  name: string;
  onClose: () => void;
}

function JoinToken({ created: { member, joinToken }, name, onClose }: JoinTokenProps) {
  const [address, setAddress] = useState("");
  return (
    <Dialog title={`Start ${name}`} wide once onClose={onClose}>
      <div className="grid gap-4 px-5 py-4">
        <p role="alert" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
          The token is shown only once. Keep it secret: its holder can join the cluster and receives the cluster's{" "}
          {member?.permanentLearner ? "data" : "keys"}. It is valid for one use
          {member?.expiresAt && `, until ${timeFull(member.expiresAt)}`}.
        </p>
        <Field
          label={`Address of ${name} for the other controllers`}
          value={address}
          onChange={setAddress}
          placeholder="m2.example"
          hint="A host name or an IP address. It replaces HOST in the command below."
        />
        <div className="grid gap-1">
          <p>Run this on its host, with an empty data directory:</p>
          <Commands label="Copy the command" tall lines={[joinCommand(joinToken, address)]} />
        </div>
        <JoinStatus id={member?.id ?? ""} name={name} />
      </div>
      <DialogDone onClose={onClose} />
    </Dialog>
  );
}

function JoinStatus({ id, name }: { id: string; name: string }) {
  const now = useNow();
  const { data: cluster } = useCluster(true, CLUSTER_WATCH_MS);
  const member = cluster?.members.find((each) => each.id === id);
  const here = member !== undefined && memberIsIn(member);
  return (
    <p role="status" className="flex items-center gap-2.5 text-muted">
      <Dot state={here ? "on" : "none"} className={here ? "" : "breathe"} />
      {here ? `${name} has joined as a ${PART_WORDS[memberPart(member, now)]}.` : `Waiting for ${name} to join…`}
    </p>
  );
}

export function MemberPromoteDialog({ member, onClose }: { member: Member; onClose: () => void }) {
  const { data: cluster } = useCluster(true, CLUSTER_WATCH_MS);
  const refresh = useClusterRefresh();
  const voters = quorumOf(cluster?.members ?? [], cluster?.memberId ?? "").voters + 1;
  return (
    <FormDialog
      title={`Promote ${member.name} to voter?`}
      refusal={promotionRefusal(cluster?.members ?? [], member, cluster?.memberId ?? "")}
      action="Promote"
      onClose={onClose}
      onSubmit={async () => {
        await call(api.memberPromote, { member: member.id });
        void refresh();
        onClose();
      }}
    >
      <p>
        The cluster would have {plural(voters, "voter")} and a quorum of {Math.floor(voters / 2) + 1}.
      </p>
      {voters % 2 === 0 && (
        <p className="text-warn">
          {voters} voters tolerate no more failures than {voters - 1}. If you add another controller, both are promoted
          automatically.
        </p>
      )}
    </FormDialog>
  );
}

interface TransferProps {
  /** The preselected member. */
  member: Member | undefined;
  onClose: () => void;
}

export function LeaderTransferDialog({ member, onClose }: TransferProps) {
  const { data: cluster } = useCluster(true, CLUSTER_WATCH_MS);
  const [to, setTo] = useState(member?.id ?? "");
  const refresh = useClusterRefresh();
  const members = cluster?.members ?? [];
  const leader = leaderOf(members);
  const options = [{ id: "", name: "The most up-to-date voter" }, ...successors(members)];
  return (
    <FormDialog
      title="Transfer leadership"
      action="Transfer"
      onClose={onClose}
      onSubmit={async () => {
        await call(api.leaderTransfer, {}, { body: { to } });
        void refresh();
        onClose();
      }}
    >
      <p className="text-muted">
        {leader ? `${leader.name} is the leader.` : "There is no leader."} Writes pause briefly during the transfer, and
        no data is lost. On SIGTERM, a leader transfers leadership automatically.
      </p>
      <Select label="New leader" value={to} options={options} onChange={setTo} />
    </FormDialog>
  );
}

export function MemberRemoveDialog({ member, onClose }: { member: Member; onClose: () => void }) {
  const { data: cluster } = useCluster(true, CLUSTER_WATCH_MS);
  const [typed, setTyped] = useState("");
  const refresh = useClusterRefresh();
  const { name } = member;
  const own = cluster?.memberId ?? "";
  const then = quorumWithout(cluster?.members ?? [], member.id, own);
  return (
    <FormDialog
      title={`Remove controller ${name}?`}
      refusal={removalRefusal(cluster?.members ?? [], member, own)}
      action="Remove controller"
      danger
      ready={typed === name}
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.memberDelete, { member: member.id }, { reason });
        void refresh();
        onClose();
      }}
    >
      {memberIsIn(member) ? (
        <p>
          The controller shuts down. To rejoin, it needs a new join token and an empty data directory.
          {member.voter && then.voters > 0 && ` Afterwards: ${quorumSentence(then)}.`}
        </p>
      ) : (
        <p>It has not joined. Its join token becomes invalid.</p>
      )}
      {member.role === "leader" && <p>It is the leader. Leadership is transferred to another voter first.</p>}
      {member.id === own && (
        <p className="text-warn">It serves this page. Afterwards, open the web UI on another controller.</p>
      )}
      <Field label={`Type ${name} to confirm`} value={typed} onChange={setTyped} />
    </FormDialog>
  );
}
