import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import type { Tenant, User } from "../../api/types";
import * as api from "../../gen/api";
import type { Webhook } from "../../gen/cvlan/v1/webhook";
import { TextBlock } from "../../kit/copy";
import { Dialog, DialogDone, FormDialog } from "../../kit/dialog";
import { useDraft } from "../../kit/draft";
import { Checkbox, Field, MoreFields, TextArea } from "../../kit/field";
import { words } from "../../lib/format";
import { mayManageCluster } from "../user/model";
import {
  TOPICS,
  typesToggle,
  useWebhooksRefresh,
  WEBHOOK_LABELS,
  type WebhookDraft,
  webhookDraft,
  webhookParams,
  webhookRequest,
  webhookTidy,
} from "./model";

const PAIR = "grid grid-cols-2 gap-x-4 gap-y-2 phone:grid-cols-1";

interface FieldsProps {
  user: User;
  draft: WebhookDraft;
  set: (key: keyof WebhookDraft) => (value: string) => void;
  /** Undefined for a new webhook. */
  origin?: string;
}

function WebhookFields({ user, draft, set, origin }: FieldsProps) {
  const field = (key: keyof WebhookDraft) => ({ label: WEBHOOK_LABELS[key], value: draft[key], onChange: set(key) });
  const flag = (key: keyof WebhookDraft) => ({
    label: WEBHOOK_LABELS[key],
    checked: draft[key] !== "",
    onChange: (checked: boolean) => set(key)(checked ? "yes" : ""),
  });
  return (
    <>
      {!origin && (
        <Field
          {...field("name")}
          onChange={(value) => set("name")(value.trim().toLowerCase())}
          placeholder="chat"
          hint="a–z, 0–9 and -."
          maxLength={63}
          required
        />
      )}
      <Field
        {...field("url")}
        type="url"
        autoComplete="off"
        placeholder={origin ? `Unchanged: ${origin}/…` : "https://chat.example/hooks/…"}
        hint="An incoming webhook of a chat service, or your own receiver. Only its host is shown afterwards."
        required={!origin}
      />
      <fieldset className={PAIR}>
        <legend className="mb-2 font-medium">Send a message when</legend>
        {TOPICS.map(({ label, types }) => (
          <Checkbox
            key={label}
            label={label}
            checked={types.every((type) => words(draft.types).includes(type))}
            onChange={(checked) => set("types")(typesToggle(draft.types, types, checked))}
          />
        ))}
      </fieldset>
      <TextArea
        {...field("types")}
        hint="Add others such as token.created or route.*. If empty, every change and alert is sent."
      />
      <MoreFields title="Tags, delay and security">
        <div className={PAIR}>
          <Field {...field("tags")} hint="If set, only messages about machines with one of these tags are sent." />
          <Field {...field("offlineAfterSeconds")} type="number" hint="A shorter outage is not reported." />
        </div>
        <TextArea {...field("caCertificate")} hint="PEM. If empty, the public certificate authorities are trusted." />
        {(mayManageCluster(user) || draft.allowsPrivateAddresses) && (
          <Checkbox
            {...flag("allowsPrivateAddresses")}
            hint="The controllers may reach this receiver at a private or loopback address, and over http."
          />
        )}
        {origin && <Checkbox {...flag("rotateSecret")} hint="The old secret stops signing messages at once." />}
      </MoreFields>
    </>
  );
}

/** The replay of a lost response has no secret. */
function SecretDialog({ webhook: { name, secret }, onClose }: { webhook: Webhook; onClose: () => void }) {
  return (
    <Dialog wide once={Boolean(secret)} title={`Signing secret of ${name}`} onClose={onClose}>
      <div className="grid gap-3 px-5 py-4">
        {secret ? (
          <>
            <p>It is shown only once. Your own receiver verifies messages with it. A chat service does not need it.</p>
            <TextBlock text={secret} label="Copy the signing secret" />
          </>
        ) : (
          <p role="alert">
            The webhook was saved, but the response with its secret was lost. Edit the webhook to replace the secret.
          </p>
        )}
      </div>
      <DialogDone onClose={onClose} />
    </Dialog>
  );
}

interface DialogProps {
  user: User;
  onClose: () => void;
}

export function WebhookCreateDialog({ user, tenant, onClose }: DialogProps & { tenant: Tenant }) {
  const [draft, setDraft] = useState(
    webhookDraft({ ...api.WEBHOOK, types: ["node.pending_approval", "node.key_expiring"] }),
  );
  const [created, setCreated] = useState<Webhook>();
  const [keys] = useState(keysCreate);
  const refresh = useWebhooksRefresh(tenant.id);
  if (created) return <SecretDialog webhook={created} onClose={onClose} />;

  const body = webhookRequest(webhookTidy(draft));
  return (
    <FormDialog
      wide
      title={`New webhook in ${tenant.slug}`}
      action="Create webhook"
      ready={Boolean(body.name && body.url)}
      onClose={onClose}
      onSubmit={async () => {
        setCreated(await call(api.webhookCreate, { tenant: tenant.id }, { body, keys }));
        await refresh();
      }}
    >
      <WebhookFields
        {...{ user, draft }}
        set={(key) => (value) => setDraft((before) => ({ ...before, [key]: value }))}
      />
    </FormDialog>
  );
}

export function WebhookEditDialog({ user, webhook, onClose }: DialogProps & { webhook: Webhook }) {
  const { name, tenantId, origin } = webhook;
  const [rotated, setRotated] = useState<Webhook>();
  const refresh = useWebhooksRefresh(tenantId);
  const { draft, set, submit } = useDraft(webhook, `webhook ${name}`, WEBHOOK_LABELS, {
    draftOf: webhookDraft,
    tidy: webhookTidy,
    read: () => call(api.webhookGet, webhookParams(webhook)),
    save: async (base, typed) => {
      const body = webhookRequest(typed, base);
      const saved = await call(api.webhookUpdate, webhookParams(base), { body, ifMatch: base.revision });
      if (body.rotateSecret) setRotated(saved);
    },
  });
  if (rotated) return <SecretDialog webhook={rotated} onClose={onClose} />;

  return (
    <FormDialog
      wide
      title={`Edit webhook ${name}`}
      action="Save"
      onClose={onClose}
      onSubmit={async () => {
        await submit();
        await refresh();
        if (!draft.rotateSecret) onClose();
      }}
    >
      <WebhookFields {...{ user, draft, set, origin }} />
    </FormDialog>
  );
}

export function WebhookDeleteDialog({ webhook, onClose }: { webhook: Webhook; onClose: () => void }) {
  const refresh = useWebhooksRefresh(webhook.tenantId);
  return (
    <FormDialog
      title={`Delete webhook ${webhook.name}?`}
      action="Delete webhook"
      danger
      askReason
      onClose={onClose}
      onSubmit={async (reason) => {
        await call(api.webhookDelete, webhookParams(webhook), { reason });
        await refresh();
        onClose();
      }}
    >
      <p>Waiting messages are discarded. A revert cannot restore the webhook.</p>
    </FormDialog>
  );
}
