import { useState } from "react";
import { call, pathOf } from "../../api/call";
import type { Tenant, User } from "../../api/types";
import * as api from "../../gen/api";
import type { Trust } from "../../gen/cvlan/v1/trust";
import { IconButton } from "../../kit/button";
import { Copyable } from "../../kit/copy";
import { FormDialog } from "../../kit/dialog";
import { dialogOpen } from "../../kit/open";
import { Fact, Skeleton } from "../../kit/panel";
import { UserName } from "../../kit/person";
import { ProblemBox } from "../../kit/problem";
import { Section } from "../../kit/section";
import { day, timeFull } from "../../lib/format";
import { deleteWithCreated } from "../consequences/api";
import { Consequences } from "../consequences/list";
import { useRefusals } from "../token/refusals";
import { mayManageUsers } from "../user/model";
import { TrustCreateDialog } from "./create";
import { grantText, useTrusts } from "./model";

export function TrustList({ user, tenant }: { user: User; tenant: Tenant }) {
  const mayWrite = mayManageUsers(user, tenant.id);
  const { data, error, refetch } = useTrusts(tenant.id);
  const title = `CI trusts of ${tenant.slug}`;
  const create = () => dialogOpen((close) => <TrustCreateDialog {...{ user, tenant }} onClose={close} />);
  return (
    <Section title={title} total={data?.items.length ?? 0} add={mayWrite && { label: "New trust", onClick: create }}>
      {!data && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={1} />)}
      {data?.items.length === 0 && (
        <p className="py-2 text-muted">
          No trusts yet. With a trust, a CI job authenticates with its own OIDC token and stores no secret.
        </p>
      )}
      <ul className="divide-y divide-line/60">
        {data?.items.map((trust) => (
          <TrustLine key={trust.id} {...{ trust, mayWrite }} />
        ))}
      </ul>
    </Section>
  );
}

function TrustLine({ trust, mayWrite }: { trust: Trust; mayWrite: boolean }) {
  const { name, issuer, audience, claims, lastUsedAt, createdBy } = trust;
  const refusal = useRefusals(trust.tenantId).data?.items.find((each) => each.trust === name);
  const remove = () => dialogOpen((close) => <TrustDeleteDialog trust={trust} onClose={close} />);
  return (
    <li className="py-1.5 wrap-anywhere">
      <div className="flex items-center gap-2.5">
        <span className="min-w-0 flex-1">
          <span className="font-medium">{name}</span> <span className="ml-1 text-muted">{grantText(trust)}</span>
          <span className="block text-xs text-muted">
            {lastUsedAt ? `Last used ${day(lastUsedAt)}` : "Never used"}
            {createdBy && (
              <>
                {" "}
                · created by <UserName login={createdBy.name} id={createdBy.id} />
                {createdBy.deleted && " (deleted)"}
              </>
            )}
          </span>
        </span>
        {mayWrite && <IconButton icon="trash" label={`Delete trust ${name}`} onClick={remove} />}
      </div>
      <dl className="mt-1">
        <Fact term="Issuer">
          <span className="mono">{issuer}</span>
        </Fact>
        <Fact term="Claims">
          {Object.entries(claims)
            .sort()
            .map(([claim, value]) => (
              <bdi key={claim} className="mono block text-left">
                {claim}={value}
              </bdi>
            ))}
        </Fact>
        <Fact term="Audience">
          <Copyable text={audience} what={`the audience of ${name}`} />
        </Fact>
        {refusal && (
          <Fact term="Last refusal">
            <bdi className="text-warn">{refusal.detail}</bdi>{" "}
            <span className="text-muted">{timeFull(refusal.time)}</span>
          </Fact>
        )}
      </dl>
    </li>
  );
}

function TrustDeleteDialog({ trust, onClose }: { trust: Trust; onClose: () => void }) {
  const { refetch } = useTrusts(trust.tenantId);
  const [withCreated, setWithCreated] = useState(false);
  // The controller stores a trust as an API key, and lists its consequences there.
  const asKey = { tenant: trust.tenantId, api_key: trust.id };
  const consequences = pathOf(api.apiKeyConsequenceList, asKey);
  return (
    <FormDialog
      title={`Delete trust ${trust.name}?`}
      action="Delete trust"
      danger
      askReason
      onClose={onClose}
      onSubmit={async (reason) => {
        if (withCreated) await deleteWithCreated(consequences, reason, () => call(api.apiKeyDelete, asKey, { reason }));
        else await call(api.trustDelete, { tenant: trust.tenantId, trust: trust.id }, { reason });
        await refetch();
        onClose();
      }}
    >
      <p>Its sessions end, and jobs can no longer exchange their tokens.</p>
      <Consequences of={consequences} revoke={{ checked: withCreated, onChange: setWithCreated }} />
    </FormDialog>
  );
}
