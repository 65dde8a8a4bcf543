import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import type { Tenant, User } from "../../api/types";
import * as api from "../../gen/api";
import type { TrustCreateRequest } from "../../gen/cvlan/v1/trust";
import { FormDialog } from "../../kit/dialog";
import { Checkbox, Choice, Field, MoreFields, Select, TextArea } from "../../kit/field";
import { words } from "../../lib/format";
import { DEFAULT_SCOPE, ScopeField, scopesOf } from "../api-key/scope";
import { cvlansBySize, useCvlans } from "../cvlan/model";
import { RoleField } from "../user/fields";
import { mayManageCluster } from "../user/model";
import { claimsParse, useTrusts } from "./model";

const GRANTS = [
  ["session", "An API session"],
  ["token", "A registration token"],
] as const;

const DRAFT = {
  name: "",
  issuer: "",
  claims: "",
  role: "readonly",
  scope: DEFAULT_SCOPE,
  cvlan: "",
  tags: "",
  jwks: "",
  caCertificate: "",
};

export function TrustCreateDialog({ user, tenant, onClose }: { user: User; tenant: Tenant; onClose: () => void }) {
  const [draft, setDraft] = useState(DRAFT);
  const [grant, setGrant] = useState<(typeof GRANTS)[number][0]>("session");
  const [allowsPrivateAddresses, setAllowsPrivateAddresses] = useState(false);
  const [keys] = useState(keysCreate);
  const { refetch } = useTrusts(tenant.id);
  const cvlans = cvlansBySize(useCvlans(tenant.id).data?.items ?? []);
  const cvlan = draft.cvlan || (cvlans[0]?.id ?? "");
  const field = (key: keyof typeof DRAFT) => ({
    value: draft[key],
    onChange: (value: string) => setDraft((before) => ({ ...before, [key]: value })),
  });
  return (
    <FormDialog
      wide
      title={`New CI trust in ${tenant.slug}`}
      action="Create trust"
      ready={[draft.name, draft.issuer, draft.claims].every((text) => text.trim())}
      onClose={onClose}
      onSubmit={async () => {
        const body: Partial<TrustCreateRequest> = {
          name: draft.name.trim().toLowerCase(),
          issuer: draft.issuer.trim(),
          claims: claimsParse(draft.claims),
          ...(grant === "session"
            ? { role: draft.role, ...scopesOf(draft.role, draft.scope) }
            : { cvlan, tags: words(draft.tags) }),
          jwks: draft.jwks.trim(),
          caCertificate: draft.caCertificate.trim(),
          allowsPrivateAddresses,
        };
        await call(api.trustCreate, { tenant: tenant.id }, { body, keys });
        await refetch();
        onClose();
      }}
    >
      <div className="grid grid-cols-[1fr_2fr] gap-4 phone:grid-cols-1">
        <Field label="Name" {...field("name")} placeholder="deploy" hint="a–z, 0–9 and -." maxLength={63} required />
        <Field
          label="Issuer"
          {...field("issuer")}
          type="url"
          placeholder="https://token.actions.githubusercontent.com"
          hint="Exactly as in the iss claim of the job's token."
          required
        />
      </div>
      <TextArea
        label="Required claims"
        {...field("claims")}
        placeholder={"repository_id=123456\nref=refs/heads/main"}
        hint="One CLAIM=VALUE per line. Include a claim that identifies your project: other customers share a public issuer."
        required
      />
      {cvlans.length > 0 && <Choice label="A job gets" value={grant} options={GRANTS} onChange={setGrant} />}
      {grant === "session" ? (
        <>
          <RoleField tenantId={tenant.id} {...field("role")} isForScript />
          <ScopeField tenantId={tenant.id} role={draft.role} {...field("scope")} />
        </>
      ) : (
        <div className="grid grid-cols-2 items-start gap-4 phone:grid-cols-1">
          <Select label="Network" {...field("cvlan")} value={cvlan} options={cvlans} />
          <Field label="Tags" {...field("tags")} placeholder="ci" hint="Separate tags with spaces." />
        </div>
      )}
      <MoreFields title="Signing keys and TLS">
        <TextArea label="JWK Set" {...field("jwks")} hint="If set, the controllers never contact the issuer." />
        <TextArea
          label="CA certificate"
          {...field("caCertificate")}
          hint="PEM. If empty, the public certificate authorities are trusted."
        />
        {mayManageCluster(user) && (
          <Checkbox
            label="Allow private addresses"
            hint="The controllers may reach this issuer at a private or loopback address."
            checked={allowsPrivateAddresses}
            onChange={setAllowsPrivateAddresses}
          />
        )}
      </MoreFields>
    </FormDialog>
  );
}
