/** Links a user to an account at an identity provider. */
import { useState } from "react";
import { call } from "../../api/call";
import type { User } from "../../api/types";
import * as api from "../../gen/api";
import type { Provider } from "../../gen/cvlan/v1/provider";
import { FormDialog } from "../../kit/dialog";
import { Field, Select } from "../../kit/field";
import { ProblemBox } from "../../kit/problem";
import { useProviders } from "../provider/model";
import { userParams } from "./api";

interface AddressProps {
  provider: Provider | undefined;
  value: string;
  onChange: (address: string) => void;
}

function matchedClaims(nameClaim = "") {
  if (nameClaim === "") return "verified e-mail address";
  return nameClaim === "preferred_username"
    ? "verified e-mail address or user name"
    : `value of the claim ${nameClaim}`;
}

export function AddressField({ provider, value, onChange }: AddressProps) {
  return (
    <Field
      label="Address"
      {...{ value, onChange }}
      placeholder="ada@example.com"
      hint={`The first login with this ${matchedClaims(provider?.nameClaim)} becomes this user.`}
      inputMode="email"
      autoCapitalize="none"
    />
  );
}

export function LinkDialog({ user, onClose }: { user: User; onClose: () => void }) {
  const { name, identity } = user;
  const { data, error } = useProviders(user.tenantId);
  const providers = data?.items ?? [];
  const [providerId, setProviderId] = useState(identity?.providerId);
  const [address, setAddress] = useState(identity?.externalName ?? "");
  const [subject, setSubject] = useState(identity?.subject ?? "");
  const provider = providers.find(({ id }) => id === providerId) ?? providers[0];
  const body = { provider: provider?.id, externalName: address.trim(), subject: subject.trim() };
  // A subject has a meaning only at its own provider.
  const select = (id: string) => {
    setProviderId(id);
    setSubject(id === identity?.providerId ? identity.subject : "");
  };
  return (
    <FormDialog
      title={`Link ${name} to a provider`}
      action="Link user"
      ready={Boolean(provider && (body.externalName || body.subject))}
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.userLink, userParams(user), { body, reason });
        onClose();
      }}
    >
      <ProblemBox error={error} />
      <Select label="Provider" value={provider?.id ?? ""} options={providers} onChange={select} />
      <AddressField provider={provider} value={address} onChange={setAddress} />
      <Field
        label="Subject"
        value={subject}
        onChange={setSubject}
        placeholder="Optional"
        autoCapitalize="none"
        hint="The account's ID at the provider. If it is set, only that account becomes this user, whatever its address."
      />
      {body.subject && (
        <p className="text-warn">
          Check this subject at the provider. You confirm that it belongs to {name}, and SSH rules with own-name rely on
          that.
        </p>
      )}
      {!identity && (
        <p className="text-warn">
          {name} loses the password, is logged out everywhere, and cannot become a local user again.
        </p>
      )}
    </FormDialog>
  );
}
