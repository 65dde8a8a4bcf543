/** The roles whose local users must have a second factor. */
import { useState } from "react";
import { call } from "../../api/call";
import type { Tenant, User } from "../../api/types";
import * as api from "../../gen/api";
import { IconButton } from "../../kit/button";
import { FormDialog } from "../../kit/dialog";
import { Checkbox } from "../../kit/field";
import { dialogOpen } from "../../kit/open";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { Section } from "../../kit/section";
import { useItem } from "../../live/queries";
import { mayManageUsers, rolesOf } from "./model";

const useRequirement = (tenant: string) => useItem(["totp-requirements", tenant], api.totpRequirementGet, { tenant });

/** Without a tenant, shows the requirement for cluster-wide users. */
export function TotpRequirementSection({ me, tenant }: { me: User; tenant?: Tenant }) {
  const tenantId = tenant?.id ?? "";
  const { data, error, refetch } = useRequirement(tenantId);
  const roles = data?.items[0]?.roles;
  const title = tenant ? `Second factor in ${tenant.slug}` : "Second factor of cluster-wide users";
  const edit = (before: readonly string[]) =>
    dialogOpen((close) => <RequirementDialog {...{ title, tenantId, before }} onClose={close} />);
  return (
    <Section title={title}>
      {!roles && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={1} />)}
      {roles && (
        <p className="flex min-h-9 items-center justify-between gap-2.5">
          {roles.length > 0
            ? `Local users with these roles must use TOTP: ${roles.join(", ")}.`
            : "TOTP is optional for local users."}
          {mayManageUsers(me, tenantId) && (
            <IconButton icon="edit" label="Change the roles that need TOTP" onClick={() => edit(roles)} />
          )}
        </p>
      )}
    </Section>
  );
}

interface DialogProps {
  title: string;
  tenantId: string;
  before: readonly string[];
  onClose: () => void;
}

function RequirementDialog({ title, tenantId, before, onClose }: DialogProps) {
  const [roles, setRoles] = useState(before);
  const { refetch } = useRequirement(tenantId);
  return (
    <FormDialog
      title={title}
      action="Save"
      askReason
      onClose={onClose}
      onSubmit={async (reason) => {
        await call(api.totpRequirementSet, { tenant: tenantId }, { body: { roles: [...roles] }, reason });
        await refetch();
        onClose();
      }}
    >
      <fieldset className="grid gap-1.5">
        <legend className="mb-1.5 font-medium">Require TOTP for</legend>
        {rolesOf(tenantId).map(([role]) => (
          <Checkbox
            key={role}
            label={role}
            checked={roles.includes(role)}
            onChange={(checked) => setRoles(checked ? [...roles, role] : roles.filter((other) => other !== role))}
          />
        ))}
      </fieldset>
      <p className="text-muted">
        A local user with such a role can do nothing else until TOTP is set up. API keys and the users of identity
        providers are exempt.
      </p>
    </FormDialog>
  );
}
