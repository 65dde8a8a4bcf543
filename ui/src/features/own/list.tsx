/** The page "My machines". */
import { useMutation } from "@tanstack/react-query";
import { call } from "../../api/call";
import type { User } from "../../api/types";
import * as api from "../../gen/api";
import type { OwnNode } from "../../gen/cvlan/v1/own_node";
import { Button, IconButton } from "../../kit/button";
import { dialogOpen } from "../../kit/open";
import { PageBody, PageHead, Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { StateMark, TONE_TEXT } from "../../kit/state";
import { Tags } from "../../kit/tags";
import { useMinute } from "../../lib/hooks";
import { utcOffset } from "../login/sso";
import { DEVICE_SYSTEM, SystemTile, systemNamed } from "../node/system";
import { AddSections } from "./add";
import { OwnKeyDialog, OwnRemoveDialog } from "./dialogs";
import { loginAgain, renewalNeedsLogin } from "./login";
import {
  expiresSoon,
  expiryText,
  expiryWarning,
  ownCondition,
  recordingText,
  renewHref,
  tenantOf,
  useOwnCvlans,
  useOwnNodes,
  useOwnNodesRefresh,
} from "./model";

export function OwnList({ user }: { user: User }) {
  const [nodes, cvlans] = [useOwnNodes(), useOwnCvlans()];
  const retry = () => void Promise.all([nodes.refetch(), cvlans.refetch()]);
  return (
    <main className="flex min-h-0 flex-1 flex-col bg-panel">
      <PageHead title="My machines" more="Your computers and phones in the network." />
      <PageBody>
        <ProblemBox error={nodes.error ?? cvlans.error} onRetry={retry} />
        <ExpiryWarning nodes={nodes.data ?? []} />
        {(nodes.isPending || cvlans.isPending) && <Skeleton />}
        {nodes.data?.length === 0 && <p className="text-muted">You have no machines yet.</p>}
        {nodes.data && nodes.data.length > 0 && (
          <ul aria-label="My machines" className="card divide-y">
            {nodes.data.map((node) => (
              <Row key={node.id} {...{ user, node }} />
            ))}
          </ul>
        )}
        {cvlans.data && <AddSections user={user} options={cvlans.data} />}
      </PageBody>
    </main>
  );
}

function ExpiryWarning({ nodes }: { nodes: readonly OwnNode[] }) {
  const text = expiryWarning(nodes, useMinute());
  return (
    text && (
      <p role="status" className="card border-warn/40 bg-warn-wash px-4 py-3 wrap-anywhere">
        {text}
      </p>
    )
  );
}

/** A user of a provider first logs in there again, and returns to the fragment `returnTo`. */
export function useRenewal(user: User, returnTo: string) {
  const refresh = useOwnNodesRefresh();
  return useMutation({
    mutationFn: async (node: OwnNode) => {
      if (renewalNeedsLogin(user)) return loginAgain(user, returnTo).then(() => false);
      await call(api.ownNodeRenew, { node: node.id }, { body: { utcOffset: utcOffset() } });
      await refresh();
      return true;
    },
  });
}

export function OwnSummary({ node }: { node: OwnNode }) {
  const now = useMinute();
  const system = node.device && !node.os ? DEVICE_SYSTEM : systemNamed(node.os);
  const { tone, text, remedy } = ownCondition(node, now);
  return (
    <div className="flex min-w-0 flex-1 basis-64 gap-3">
      <SystemTile icon={system.icon} />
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
              · <bdi>{system.name}</bdi>
            </>
          )}
        </p>
        <p className={expiresSoon(node, now) && node.state !== "expired" ? "text-warn" : "text-muted"}>
          {expiryText(node)}.
        </p>
        {node.flowLogs && <p className="text-muted">{recordingText(node.flowLogs)}</p>}
        {remedy && <p>{remedy}</p>}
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
          {node.configReplaceable && (
            <Button
              variant={node.configOutdated ? "solid" : "plain"}
              aria-label={`New key for ${node.name}`}
              onClick={() => dialogOpen((close) => <OwnKeyDialog node={node} onClose={close} />)}
            >
              New key
            </Button>
          )}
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
