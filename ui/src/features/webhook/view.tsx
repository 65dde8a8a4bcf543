/** The Webhooks page: each receiver, with its last delivery and a test button. */
import { useMutation } from "@tanstack/react-query";
import { call } from "../../api/call";
import type { Tenant, User } from "../../api/types";
import * as api from "../../gen/api";
import type { Webhook } from "../../gen/cvlan/v1/webhook";
import { Button, IconButton } from "../../kit/button";
import { dialogOpen } from "../../kit/open";
import { Fact, PageBody, PageHead, Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { Section } from "../../kit/section";
import { StateMark, TONE_TEXT, type Tone } from "../../kit/state";
import { timeFull } from "../../lib/format";
import { mayManageUsers } from "../user/model";
import { WebhookCreateDialog, WebhookDeleteDialog, WebhookEditDialog } from "./dialogs";
import { deliveryText, useWebhooks, useWebhooksRefresh, webhookParams } from "./model";

const TONES: Readonly<Record<string, Tone>> = { ok: "ok", failing: "bad", paused: "bad", unused: "off" };

export function WebhooksView({ user, tenant }: { user: User; tenant: Tenant }) {
  const { data, error, refetch } = useWebhooks(tenant.id);
  const create = () => dialogOpen((close) => <WebhookCreateDialog {...{ user, tenant }} onClose={close} />);
  return (
    <>
      <PageHead title="Webhooks" more="Send changes and alerts to a chat channel or a script." />
      <PageBody>
        <Section
          title="Receivers"
          total={data?.items.length ?? 0}
          add={mayManageUsers(user, tenant.id) && { label: "New webhook", onClick: create }}
        >
          {!data && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={2} />)}
          {data?.items.length === 0 && (
            <p className="py-2 text-muted">
              No webhooks yet. Add one to be notified when a machine awaits approval, goes offline, or has a key that
              expires soon.
            </p>
          )}
          <ul className="divide-y divide-line/60">
            {data?.items.map((webhook) => (
              <WebhookLine key={webhook.id} {...{ user, webhook }} />
            ))}
          </ul>
        </Section>
      </PageBody>
    </>
  );
}

function WebhookLine({ user, webhook }: { user: User; webhook: Webhook }) {
  const { name, tenantId, origin, types, tags, state, urlSetBy, urlSetWith } = webhook;
  const author = urlSetWith ? `API key ${urlSetWith}` : urlSetBy;
  const test = useMutation({
    mutationFn: () => call(api.webhookTest, webhookParams(webhook)),
    onSuccess: useWebhooksRefresh(tenantId),
    networkMode: "always",
  });
  const edit = () => dialogOpen((close) => <WebhookEditDialog {...{ user, webhook }} onClose={close} />);
  const remove = () => dialogOpen((close) => <WebhookDeleteDialog webhook={webhook} onClose={close} />);
  return (
    <li className="py-2 wrap-anywhere">
      <div className="flex min-h-7 items-center gap-2">
        <StateMark tone={TONES[state] ?? "none"} />
        <span className="min-w-0 flex-1 font-medium">{name}</span>
        {mayManageUsers(user, tenantId) && (
          <span className="flex shrink-0 items-center gap-1">
            <Button
              aria-label={`Send test to ${name}`}
              aria-disabled={test.isPending}
              onClick={() => test.isPending || test.mutate()}
            >
              {test.isPending ? "Sending…" : "Send test"}
            </Button>
            <IconButton icon="edit" label={`Edit webhook ${name}`} onClick={edit} />
            <IconButton icon="trash" label={`Delete webhook ${name}`} onClick={remove} />
          </span>
        )}
      </div>
      <dl>
        <Fact term="URL">
          <span className="mono">{origin}/…</span> {author && <span className="text-muted">set by {author}</span>}
        </Fact>
        <Fact term="Sends">{types.join(", ") || "Every change and alert"}</Fact>
        {tags.length > 0 && <Fact term="Only tags">{tags.join(", ")}</Fact>}
        {state && (
          <Fact term="Last delivery">
            <span role="status">
              <LastDelivery {...webhook} />
            </span>
          </Fact>
        )}
      </dl>
      {test.error && <ProblemBox error={test.error} />}
    </li>
  );
}

function LastDelivery({ state, lastDelivery, pauseReason }: Webhook) {
  if (state === "paused") return `Paused, because ${pauseReason}.`;
  if (!lastDelivery) return state === "unused" ? "None yet" : "Unknown, because too few controllers respond";
  return (
    <>
      <span className={TONE_TEXT[TONES[state] ?? "none"]}>{deliveryText(lastDelivery)}</span>
      <span className="block text-xs text-muted">{timeFull(lastDelivery.time)}</span>
    </>
  );
}
