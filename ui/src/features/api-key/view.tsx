import { useState } from "react";
import type { Tenant, User } from "../../api/types";
import type { ApiKey } from "../../gen/cvlan/v1/api_key";
import { IconButton } from "../../kit/button";
import { dialogOpen } from "../../kit/open";
import { Empty, PageBody, PageHead, Pill, Skeleton } from "../../kit/panel";
import { UserName } from "../../kit/person";
import { ProblemBox } from "../../kit/problem";
import { Section } from "../../kit/section";
import { moment, naturalCompare, timeFull } from "../../lib/format";
import { useMinute } from "../../lib/hooks";
import { TrustList } from "../trust/list";
import { mayManageUsers, mayReadUsers } from "../user/model";
import { ApiKeyCreateDialog } from "./create";
import { ApiKeyDeleteDialog } from "./delete";
import { apiKeyExpiry, useApiKeys } from "./model";

/** A longer list has a search field. */
const SEARCH_ABOVE = 10;

interface ViewProps {
  user: User;
  /** Undefined for cluster-wide keys. */
  tenant?: Tenant;
}

export function ApiKeysView({ user, tenant }: ViewProps) {
  const mayRead = mayReadUsers(user, tenant?.id ?? "");
  return (
    <>
      <PageHead title="API keys" more="Credentials for scripts, each with a role and an expiry date." />
      {!mayRead && (
        <Empty title="Your role cannot view API keys">
          <p className="text-muted">Only administrators, auditors and the help desk can view them.</p>
        </Empty>
      )}
      <PageBody>
        {tenant && mayRead && <KeyList {...{ user, tenant }} />}
        {tenant && mayRead && <TrustList {...{ user, tenant }} />}
        {mayReadUsers(user, "") && <KeyList user={user} />}
      </PageBody>
    </>
  );
}

function KeyList({ user, tenant }: ViewProps) {
  const tenantId = tenant?.id ?? "";
  const mayWrite = mayManageUsers(user, tenantId);
  const { data, error, refetch } = useApiKeys(tenantId);
  const [text, setText] = useState("");
  // Trusts have their own list.
  const all = data?.items.filter(({ trust }) => !trust) ?? [];
  const found = all
    .filter(({ name, role, createdBy }) =>
      `${name} ${role} ${createdBy?.name ?? ""}`.includes(text.trim().toLowerCase()),
    )
    .toSorted((a, b) => naturalCompare(a.name, b.name));
  const title = tenant ? `API keys of ${tenant.slug}` : "Cluster-wide API keys";
  const create = () => dialogOpen((close) => <ApiKeyCreateDialog tenant={tenant} onClose={close} />);
  return (
    <Section title={title} total={all.length} add={mayWrite && { label: "New API key", onClick: create }}>
      {!data && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={2} />)}
      {data && all.length === 0 && (
        <p className="py-2 text-muted">
          No API keys yet. Give each script its own key, so that you can revoke keys individually.
        </p>
      )}
      {(all.length > SEARCH_ABOVE || text) && (
        <input
          type="search"
          aria-label="Find a key"
          placeholder="Find by name, role or creator…"
          className="input my-1.5 h-7.5"
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
      )}
      <ul className="divide-y divide-line/60">
        {found.map((apiKey) => (
          <KeyLine key={apiKey.id} {...{ apiKey, mayWrite }} />
        ))}
      </ul>
      {text && found.length === 0 && <p className="py-2 text-muted">No key matches.</p>}
    </Section>
  );
}

function KeyLine({ apiKey, mayWrite }: { apiKey: ApiKey; mayWrite: boolean }) {
  const now = useMinute();
  const { name, role, createdBy, lastUsedAt, expiresAt } = apiKey;
  const { tone, text } = apiKeyExpiry(apiKey, now);
  const remove = () => dialogOpen((close) => <ApiKeyDeleteDialog apiKey={apiKey} onClose={close} />);
  return (
    <li className="flex items-center gap-2.5 py-1.5">
      <span className="min-w-0 flex-1 wrap-anywhere">
        <span className="font-medium">{name}</span>{" "}
        <span className="ml-1 text-muted">{[role, ...(apiKey.scopes ?? [])].join(" · ")}</span>
        <span className="block text-xs text-muted">
          <span title={timeFull(lastUsedAt)}>{lastUsedAt ? `Last used ${moment(lastUsedAt, now)}` : "Never used"}</span>
          {createdBy && (
            <>
              {" "}
              · created by <UserName login={createdBy.name} id={createdBy.id} />
              {createdBy.deleted && " (deleted)"}
            </>
          )}
          {apiKey.creatorOffboarded && <span className="text-warn"> · its creator is offboarded; replace it</span>}
        </span>
      </span>
      <span className="shrink-0" title={timeFull(expiresAt)}>
        <Pill tone={tone}>{text}</Pill>
      </span>
      {mayWrite && <IconButton icon="trash" label={`Delete API key ${name}`} onClick={remove} />}
    </li>
  );
}
