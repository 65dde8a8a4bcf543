import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import type { Tenant } from "../../api/types";
import * as api from "../../gen/api";
import type { ApiKeyCreateResponse } from "../../gen/cvlan/v1/api_key";
import { TextBlock } from "../../kit/copy";
import { Dialog, DialogDone, FormDialog, SecretLost } from "../../kit/dialog";
import { Choice, Field } from "../../kit/field";
import { timeFull } from "../../lib/format";
import { RoleField } from "../user/fields";
import { useApiKeysRefresh } from "./model";
import { DEFAULT_SCOPE, ScopeField, scopesOf } from "./scope";

const LIFETIMES = [
  ["86400", "1 day"],
  ["2592000", "30 days"],
  ["7776000", "90 days"],
  ["31536000", "1 year"],
] as const;

/** Without a tenant, creates a cluster-wide key. */
export function ApiKeyCreateDialog({ tenant, onClose }: { tenant: Tenant | undefined; onClose: () => void }) {
  const tenantId = tenant?.id ?? "";
  const [name, setName] = useState("");
  const [role, setRole] = useState(tenant ? "readonly" : "auditor");
  const [scope, setScope] = useState(DEFAULT_SCOPE);
  const [lifetime, setLifetime] = useState<(typeof LIFETIMES)[number][0]>("7776000");
  const [created, setCreated] = useState<ApiKeyCreateResponse>();
  const [keys] = useState(keysCreate);
  const refresh = useApiKeysRefresh(tenantId);
  if (created) return <ApiKeySecret created={created} onClose={onClose} />;
  return (
    <FormDialog
      title={tenant ? `New API key in ${tenant.slug}` : "New cluster-wide API key"}
      action="Create key"
      ready={name !== ""}
      onClose={onClose}
      onSubmit={async () => {
        const body = { name, role, expiresInSeconds: lifetime, ...scopesOf(role, scope) };
        setCreated(await call(api.apiKeyCreate, { tenant: tenantId }, { body, keys }));
        await refresh();
      }}
    >
      <Field
        label="Name"
        value={name}
        onChange={(value) => setName(value.trim().toLowerCase())}
        placeholder="ci"
        hint="a–z, 0–9 and -. Events show this name for changes made with the key."
        autoCapitalize="none"
        maxLength={63}
        required
      />
      <RoleField tenantId={tenantId} value={role} onChange={setRole} isForScript />
      <ScopeField {...{ tenantId, role }} value={scope} onChange={setScope} />
      <Choice label="Valid for" value={lifetime} options={LIFETIMES} onChange={setLifetime} />
    </FormDialog>
  );
}

function ApiKeySecret({ created, onClose }: { created: ApiKeyCreateResponse; onClose: () => void }) {
  const { apiKey, secret, shownOnce } = created;
  const title = `API key ${apiKey?.name}`;
  if (shownOnce) return <SecretLost what="key" title={title} todo={`Delete ${title}`} onClose={onClose} />;
  return (
    <Dialog title={title} wide once onClose={onClose}>
      <div className="grid gap-4 px-5 py-4">
        <p role="alert" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
          Copy the key now. The controller stores only its hash, and cannot show it again.
        </p>
        <TextBlock text={secret} label="Copy the key" />
        <p>
          It has the role {apiKey?.role} until {timeFull(apiKey?.expiresAt)}. Send it in the header{" "}
          <code className="mono">X-API-Key</code>, or set <code className="mono">CVLAN_API_KEY</code> for cvlanctl.
        </p>
      </div>
      <DialogDone onClose={onClose} />
    </Dialog>
  );
}
