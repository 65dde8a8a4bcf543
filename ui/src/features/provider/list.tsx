import type { Tenant, User } from "../../api/types";
import type { Provider } from "../../gen/cvlan/v1/provider";
import { IconButton } from "../../kit/button";
import { Copyable } from "../../kit/copy";
import { dialogOpen } from "../../kit/open";
import { Fact, Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { Section } from "../../kit/section";
import { plural } from "../../lib/format";
import { mayManageUsers } from "../user/model";
import { ProviderCreateDialog, ProviderDeleteDialog, ProviderEditDialog } from "./dialogs";
import { admissionText, rolesText, useProviders } from "./model";

interface ListProps {
  me: User;
  /** Undefined for the providers of cluster-wide users. */
  tenant?: Tenant;
}

export function ProviderList({ me, tenant }: ListProps) {
  const tenantId = tenant?.id ?? "";
  const mayWrite = mayManageUsers(me, tenantId);
  const { data, error, refetch } = useProviders(tenantId);
  const title = tenant ? `Identity providers of ${tenant.slug}` : "Cluster-wide identity providers";
  const create = () => dialogOpen((close) => <ProviderCreateDialog {...{ me, tenant }} onClose={close} />);
  return (
    <Section title={title} total={data?.items.length ?? 0} add={mayWrite && { label: "New provider", onClick: create }}>
      {!data && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={2} />)}
      {data?.items.length === 0 && (
        <p className="py-2 text-muted">
          No providers yet. Add an OpenID Connect provider for single sign-on. Local users keep their passwords.
        </p>
      )}
      <ul className="divide-y divide-line/60">
        {data?.items.map((provider) => (
          <ProviderLine key={provider.id} {...{ me, provider, mayWrite }} />
        ))}
      </ul>
    </Section>
  );
}

function ProviderLine({ me, provider, mayWrite }: { me: User; provider: Provider; mayWrite: boolean }) {
  const { name, issuer, users, lifetimeDays, redirectUri, scimUrl } = provider;
  const edit = () => dialogOpen((close) => <ProviderEditDialog {...{ me, provider }} onClose={close} />);
  const remove = () => dialogOpen((close) => <ProviderDeleteDialog provider={provider} onClose={close} />);
  return (
    <li className="py-1.5 wrap-anywhere">
      <div className="flex min-h-7 items-center gap-2.5">
        <span className="min-w-0 flex-1">
          <span className="font-medium">{name}</span>{" "}
          <span className="ml-1 text-muted">
            {plural(users, "user")} · logins last {plural(lifetimeDays, "day")}
          </span>
        </span>
        {mayWrite && (
          <span className="flex shrink-0">
            <IconButton icon="edit" label={`Edit provider ${name}`} onClick={edit} />
            <IconButton icon="trash" label={`Delete provider ${name}`} onClick={remove} />
          </span>
        )}
      </div>
      <dl>
        <Fact term="Issuer">
          <span className="mono">{issuer}</span>
        </Fact>
        <Fact term="Admits">
          <bdi>{admissionText(provider)}</bdi>
        </Fact>
        <Fact term="Roles">
          <bdi>{rolesText(provider)}</bdi>
        </Fact>
        <Fact term="Redirect URI">
          <Copyable text={redirectUri} what={`the redirect URI of ${name}`} />
        </Fact>
        <Fact term="SCIM URL">
          <Copyable text={scimUrl} what={`the SCIM base URL of ${name}`} />
        </Fact>
      </dl>
    </li>
  );
}
