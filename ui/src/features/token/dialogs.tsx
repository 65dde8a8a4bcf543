import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import type { Tenant, Token, TokenCreateResponse } from "../../api/types";
import * as api from "../../gen/api";
import { Commands } from "../../kit/copy";
import { Dialog, DialogDone, FormDialog, SecretLost } from "../../kit/dialog";
import { Checkbox, Choice, Field, Select } from "../../kit/field";
import { isolate, plural, short, timeFull } from "../../lib/format";
import { useCvlans } from "../cvlan/model";
import { enrolCommands, installCommand } from "./commands";
import { LIFETIMES, type Lifetime, tokenRequest } from "./form";

const USES_MAX = 100_000;

interface CreateProps {
  tenant: Tenant;
  /** The preselected CVLAN. */
  cvlanId: string;
  onClose: () => void;
}

/** The token is shown only once. */
export function TokenCreateDialog({ tenant, cvlanId, onClose }: CreateProps) {
  const cvlans = useCvlans(tenant.id).data?.items ?? [];
  const [cvlan, setCvlan] = useState(cvlanId);
  const [uses, setUses] = useState("1");
  const [lifetime, setLifetime] = useState<Lifetime>("86400");
  const [tags, setTags] = useState("");
  const [note, setNote] = useState("");
  const [ephemeral, setEphemeral] = useState(false);
  const [address, setAddress] = useState("");
  const [created, setCreated] = useState<TokenCreateResponse>();
  const [keys] = useState(keysCreate);
  const maxUses = Number(uses);
  const name = cvlans.find(({ id }) => id === cvlan)?.name ?? "";

  if (created) {
    const outcome = "The machine appears on the Machines page when it joins.";
    return <TokenSecret title={`Add a machine to ${name}`} {...{ created, outcome, onClose }} />;
  }
  return (
    <FormDialog
      title="New registration token"
      action="Create token"
      ready={cvlan !== "" && Number.isInteger(maxUses) && maxUses >= 1 && maxUses <= USES_MAX}
      onClose={onClose}
      onSubmit={async () => {
        const body = tokenRequest({ cvlan, maxUses, lifetime, tags, note, ephemeral, address });
        setCreated(await call(api.tokenCreate, { tenant: tenant.id }, { body, keys }));
      }}
    >
      <p className="text-muted">
        Machines join with a registration token (auth key). The token is bound to one network and pins this cluster's
        certificate authority.
      </p>
      <Select label="Network" value={cvlan} options={cvlans} onChange={setCvlan} />
      <Choice label="Valid for" value={lifetime} options={LIFETIMES} onChange={setLifetime} />
      <div className="grid grid-cols-[7rem_1fr] gap-4">
        <Field
          label="Maximum uses"
          type="number"
          min={1}
          max={USES_MAX}
          value={uses}
          onChange={setUses}
          hint="One use per machine."
        />
        <Field
          label="Tags"
          value={tags}
          onChange={setTags}
          placeholder="server berlin"
          hint="Applied to each machine."
        />
      </div>
      <Field label="Note" dir="auto" value={note} onChange={setNote} placeholder="Laptops of the Paris office" />
      <Field
        label="Address"
        className="mono"
        value={address}
        onChange={setAddress}
        placeholder="next free"
        hint="An IPv4 or IPv6 address inside the network. Only for a token with one use."
      />
      <Checkbox
        label="Ephemeral"
        hint="For CI jobs and containers: a machine is removed when it leaves or stays offline."
        checked={ephemeral}
        onChange={setEphemeral}
      />
    </FormDialog>
  );
}

interface SecretProps {
  title: string;
  created: TokenCreateResponse;
  /** What happens when the machine joins. */
  outcome: string;
  onClose: () => void;
}

export function TokenSecret({ title, created, outcome, onClose }: SecretProps) {
  const { token, secret, warnings = [], installLine, appCommand } = created;
  const [isLaptop, setLaptop] = useState(false);
  if (created.shownOnce) {
    const name = token?.note ? isolate(token.note) : short(token?.id ?? "");
    return <SecretLost title={title} todo={`Revoke token ${name}`} onClose={onClose} />;
  }
  return (
    <Dialog title={title} wide once onClose={onClose}>
      <div className="grid gap-4 px-5 py-4">
        {warnings.map((warning) => (
          <p
            key={warning}
            role="alert"
            className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn first-letter:uppercase"
          >
            {warning}
          </p>
        ))}
        <p>
          Run this on the machine as root. The token is valid for {plural(token?.maxUses ?? 1, "machine")}
          {token?.expiresAt && ` until ${timeFull(token.expiresAt)}`}. It is shown only once.
        </p>
        <Checkbox
          label="Laptop"
          hint="Keeps the clients of the machine's hotspot out of the network. This changes the commands, not the token."
          checked={isLaptop}
          onChange={setLaptop}
        />
        {installLine && (
          <Commands label="Copy the install command" tall lines={[installCommand(installLine, isLaptop)]} />
        )}
        <p>
          {installLine
            ? "The install command installs the agent and registers the machine. If the cvlan package is already installed, run these commands instead:"
            : "This controller serves no packages. Install the cvlan package on the machine first, then run:"}
        </p>
        <Commands label="Copy the commands" tall lines={enrolCommands(secret, isLaptop)} />
        {appCommand && !isLaptop && (
          <>
            <p>Or join with the Tailscale app, on a system that trusts this server's certificate:</p>
            <Commands label="Copy the Tailscale command" tall lines={[appCommand]} />
          </>
        )}
        <p className="text-muted">{outcome} Its private keys are generated locally and never leave it.</p>
      </div>
      <DialogDone onClose={onClose} />
    </Dialog>
  );
}

export function TokenDeleteDialog({ token, onClose }: { token: Token; onClose: () => void }) {
  return (
    <FormDialog
      title="Revoke this token?"
      action="Revoke token"
      danger
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.tokenDelete, { tenant: token.tenantId, token: token.id }, { reason });
        onClose();
      }}
    >
      <p>
        {token.note && (
          <>
            <bdi className="font-semibold">{token.note}</bdi>:{" "}
          </>
        )}
        {token.uses === 0 ? "No machine has" : `${plural(token.uses, "machine")} ${token.uses === 1 ? "has" : "have"}`}{" "}
        joined with it. {token.uses > 0 && "Existing machines stay registered. "}New machines cannot use it.
      </p>
    </FormDialog>
  );
}
