/** The page "My machines". */
import { useMutation } from "@tanstack/react-query";
import type { ReactNode } from "react";
import type { User } from "../../api/types";
import type { OwnCvlanList, OwnNode } from "../../gen/cvlan/v1/own_node";
import { Button, IconButton } from "../../kit/button";
import { Commands } from "../../kit/copy";
import { Icon, type IconName } from "../../kit/icon";
import { dialogOpen } from "../../kit/open";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { StateMark, TONE_TEXT } from "../../kit/state";
import { Tags } from "../../kit/tags";
import { useMinute } from "../../lib/hooks";
import { loginAgain, ownNodeRenew, renewalNeedsLogin, useOwnCvlans, useOwnNodes, useOwnNodesRefresh } from "./api";
import { AppSteps } from "./app-steps";
import { OwnRemoveDialog, PhoneAddDialog } from "./dialogs";
import { NO_SELF_SERVICE } from "./fields";
import { expiresSoon, expiryText, forApps, joinCommand, ownCondition, renewHref, tenantOf } from "./model";

const CARD = "rounded-xl border bg-panel";

export function OwnList({ user }: { user: User }) {
  const [nodes, cvlans] = [useOwnNodes(), useOwnCvlans()];
  const retry = () => void Promise.all([nodes.refetch(), cvlans.refetch()]);
  return (
    <main className="min-h-0 flex-1 overflow-auto">
      <div className="mx-auto grid max-w-3xl grid-cols-1 gap-4 px-6 py-8 phone:px-3 phone:py-4">
        <h1 className="text-xl font-semibold">My machines</h1>
        <ProblemBox error={nodes.error ?? cvlans.error} onRetry={retry} />
        {(nodes.isPending || cvlans.isPending) && <Skeleton />}
        {nodes.data?.length === 0 && (
          <p className={`${CARD} px-4 py-8 text-center text-muted`}>You have no machines yet.</p>
        )}
        {nodes.data && nodes.data.length > 0 && (
          <ul aria-label="My machines" className={`${CARD} divide-y`}>
            {nodes.data.map((node) => (
              <Row key={node.id} {...{ user, node }} />
            ))}
          </ul>
        )}
        {cvlans.data && <Add user={user} options={cvlans.data} />}
      </div>
    </main>
  );
}

/** A user of a provider first logs in there again, and returns to the fragment `returnTo`. */
export function useRenewal(user: User, returnTo: string) {
  const refresh = useOwnNodesRefresh();
  return useMutation({
    mutationFn: async (node: OwnNode) => {
      if (renewalNeedsLogin(user)) return loginAgain(user, returnTo).then(() => false);
      await ownNodeRenew(node);
      await refresh();
      return true;
    },
  });
}

export function OwnSummary({ node }: { node: OwnNode }) {
  const now = useMinute();
  const { tone, text, remedy } = ownCondition(node, now);
  return (
    <div className="flex min-w-0 flex-1 basis-64 gap-3">
      <span className="grid size-9 shrink-0 place-items-center rounded-lg bg-raised text-muted">
        <Icon name={node.device ? "device" : "laptop"} className="size-5" />
      </span>
      <div className="grid min-w-0 gap-0.5">
        <div className="flex flex-wrap items-center gap-x-3">
          <bdi className="text-base font-semibold wrap-anywhere">{node.name}</bdi>
          <span className={`flex items-center gap-1.5 ${TONE_TEXT[tone]}`}>
            <StateMark tone={tone} />
            {text}
          </span>
          <Tags tags={node.tags} />
        </div>
        <p className="text-muted wrap-anywhere">
          {node.cvlan} · <span className="mono">{node.ipv4 || node.ipv6}</span>
          {node.os && (
            <>
              {" "}
              · <bdi>{node.os}</bdi>
            </>
          )}
        </p>
        <p className={expiresSoon(node, now) && node.state !== "expired" ? "text-warn" : "text-muted"}>
          {expiryText(node)}. {remedy}
        </p>
      </div>
    </div>
  );
}

function Row({ user, node }: { user: User; node: OwnNode }) {
  const now = useMinute();
  const renewal = useRenewal(user, renewHref(node, tenantOf(user)));
  return (
    <li className="grid grid-cols-1 gap-2 px-4 py-3">
      <div className="flex flex-wrap items-center gap-x-4 gap-y-2">
        <OwnSummary node={node} />
        <span className="ml-auto flex items-center gap-1.5" hidden={node.status === "disabled"}>
          <span role="status" className="mr-1.5 text-ok">
            {renewal.data && "Renewed"}
          </span>
          {node.keyExpiresAt && !node.loggedOut && (
            <Button
              variant={expiresSoon(node, now) ? "solid" : "plain"}
              aria-label={`Renew ${node.name}`}
              aria-disabled={renewal.isPending}
              onClick={() => renewal.isPending || renewal.mutate(node)}
            >
              Renew
            </Button>
          )}
          <IconButton
            icon="trash"
            label={`Remove ${node.name}`}
            onClick={() => dialogOpen((close) => <OwnRemoveDialog node={node} onClose={close} />)}
          />
        </span>
      </div>
      <ProblemBox error={renewal.error} />
    </li>
  );
}

function Add({ user, options }: { user: User; options: OwnCvlanList }) {
  if (options.items.length === 0) return <p className="text-muted">{NO_SELF_SERVICE}</p>;
  const acceptsApps = forApps(options).items.length > 0;
  const forPhones = { ...options, items: options.items.filter(({ acceptsDevices }) => acceptsDevices) };
  return (
    <>
      {acceptsApps && (
        <Section icon="laptop" title="Add a laptop or phone with the Tailscale app">
          <AppSteps tenant={tenantOf(user)} />
        </Section>
      )}
      <Section icon="laptop" title="Add a Linux machine">
        <p className="text-muted">
          Install CVLAN on the machine, then run this command there. It asks you to confirm in a browser.
        </p>
        <Commands
          label="Copy the join command"
          lines={[joinCommand(location.origin + location.pathname, tenantOf(user))]}
        />
      </Section>
      {(forPhones.items.length > 0 || !acceptsApps) && (
        <Section icon="device" title="Add a phone or tablet">
          {forPhones.items.length === 0 ? (
            <p className="text-muted">
              Phones connect through a gateway, and your networks have none. Ask an administrator to set one.
            </p>
          ) : (
            <div className="flex flex-wrap items-center justify-between gap-x-4 gap-y-2">
              <p className="text-muted">Phones and tablets use the WireGuard app, and are configured with a QR code.</p>
              <Button
                icon="plus"
                onClick={() => dialogOpen((close) => <PhoneAddDialog options={forPhones} onClose={close} />)}
              >
                Add a phone
              </Button>
            </div>
          )}
        </Section>
      )}
    </>
  );
}

function Section({ icon, title, children }: { icon: IconName; title: string; children: ReactNode }) {
  return (
    <section className={`${CARD} grid grid-cols-1 gap-2 p-4`}>
      <h2 className="flex items-center gap-2 text-base font-semibold">
        <Icon name={icon} className="text-muted" />
        {title}
      </h2>
      {children}
    </section>
  );
}
