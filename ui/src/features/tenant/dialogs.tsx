import { useState } from "react";
import { call, pathOf } from "../../api/call";
import { keysCreate } from "../../api/session";
import type { Tenant } from "../../api/types";
import * as api from "../../gen/api";
import { FormDialog } from "../../kit/dialog";
import { Field } from "../../kit/field";
import { plural } from "../../lib/format";
import { routeGo, routeHref } from "../../lib/route";
import { Consequences } from "../consequences/list";
import { useUsers } from "../user/api";
import { useTenants } from "./model";

export function TenantCreateDialog({ onClose }: { onClose: () => void }) {
  const [slug, setSlug] = useState("");
  const [name, setName] = useState("");
  const [keys] = useState(keysCreate);
  return (
    <FormDialog
      title="New tenant"
      action="Create tenant"
      ready={slug !== ""}
      onClose={onClose}
      onSubmit={async () => {
        const tenant = await call(api.tenantCreate, {}, { body: { slug, name }, keys });
        onClose();
        routeGo(routeHref(tenant.slug || slug));
      }}
    >
      <p className="text-muted">A tenant owns networks, machines and users. Tenants never see each other.</p>
      <Field
        label="Slug"
        value={slug}
        onChange={(value) => setSlug(value.toLowerCase())}
        placeholder="acme"
        hint="a–z, 0–9 and -; becomes part of DNS names."
        maxLength={63}
        required
      />
      <Field
        label="Name"
        dir="auto"
        value={name}
        onChange={setName}
        placeholder="Acme Inc."
        hint="Optional display name."
      />
    </FormDialog>
  );
}

export function TenantDeleteDialog({ tenant, onClose }: { tenant: Tenant; onClose: () => void }) {
  const [typed, setTyped] = useState("");
  const { cvlanCount } = useTenants().data?.items.find(({ id }) => id === tenant.id) ?? tenant;
  const users = useUsers(tenant.id, true).data?.items.length ?? 0;
  const rest = [cvlanCount > 0 && plural(cvlanCount, "network"), users > 0 && plural(users, "user")].filter(Boolean);
  return (
    <FormDialog
      title={`Delete tenant ${tenant.slug}?`}
      refusal={
        rest.length > 0 && (
          <p>
            {tenant.slug} has {rest.join(" and ")}. Delete {cvlanCount + users === 1 ? "it" : "them"} first.
          </p>
        )
      }
      action="Delete tenant"
      danger
      ready={typed === tenant.slug}
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.tenantDelete, { tenant: tenant.id }, { reason });
        onClose();
        routeGo(routeHref());
      }}
    >
      <p>It has no networks and no users. Its groups and tokens are deleted with it.</p>
      <Consequences of={pathOf(api.tenantConsequenceList, { tenant: tenant.id })} />
      <Field label={`Type ${tenant.slug} to confirm`} value={typed} onChange={setTyped} />
    </FormDialog>
  );
}
