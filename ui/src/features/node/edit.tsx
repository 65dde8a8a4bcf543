import { call } from "../../api/call";
import type { Cvlan, Node } from "../../api/types";
import * as api from "../../gen/api";
import { FormDialog } from "../../kit/dialog";
import { useDraft } from "../../kit/draft";
import { Field } from "../../kit/field";
import { routeGo, routeHref, useRoute } from "../../lib/route";
import { Consequences, LockConsequences } from "../consequences/list";
import { useGateway } from "../gateway";
import { nodeParams, useNodesRefresh } from "./api";
import { NODE_TEXTS } from "./fields";
import { NODE_LABELS, type NodeDraft, nodeDraft, nodeTidy, nodeUpdateOf } from "./form";
import { useOwnerSessions } from "./owner-sessions";

interface FieldsProps {
  draft: NodeDraft;
  set: (key: keyof NodeDraft) => (value: string) => void;
  /** A machine that runs the agent reports its endpoints itself. */
  withEndpoints: boolean;
}

export function NodeFields({ draft, set, withEndpoints }: FieldsProps) {
  return (
    <>
      <Field
        label={NODE_LABELS.name}
        value={draft.name}
        onChange={(value) => set("name")(value.toLowerCase())}
        placeholder="phone"
        hint="a–z, 0–9 and -; unique in the network."
        maxLength={63}
        required
      />
      {NODE_TEXTS.map(({ key, label, placeholder, maxLength }) => (
        <Field key={key} dir="auto" {...{ label, placeholder, maxLength }} value={draft[key]} onChange={set(key)} />
      ))}
      <Field
        label={NODE_LABELS.address}
        className="mono"
        value={draft.address}
        onChange={set("address")}
        placeholder="automatic"
        hint="An IPv4 or IPv6 address inside the network. A change breaks open connections."
      />
      <Field
        label={NODE_LABELS.tags}
        value={draft.tags}
        onChange={(value) => set("tags")(value.toLowerCase())}
        placeholder="db eu"
        hint="a–z, 0–9 and -; separate tags with spaces."
      />
      {withEndpoints && (
        <Field
          label={NODE_LABELS.endpoints}
          className="mono"
          value={draft.endpoints}
          onChange={set("endpoints")}
          placeholder="192.0.2.1:51820"
          hint="Addresses at which peers can reach it, in order of preference. Leave empty if it initiates all connections."
        />
      )}
    </>
  );
}

export function NodeEditDialog({ node, onClose }: { node: Node; onClose: () => void }) {
  const route = useRoute();
  const refresh = useNodesRefresh();
  const { draft, set, submit } = useDraft(node, node.name, NODE_LABELS, {
    draftOf: nodeDraft,
    tidy: nodeTidy,
    read: () => call(api.nodeGet, nodeParams(node)),
    save: async (base, typed) => {
      const body = nodeUpdateOf(base, typed);
      if (body) await call(api.nodeUpdate, nodeParams(base), { body, ifMatch: base.revision });
    },
  });
  return (
    <FormDialog
      title={`Edit ${node.name}`}
      action="Save"
      ready={draft.name !== ""}
      onClose={onClose}
      onSubmit={async () => {
        await submit();
        await refresh(node);
        onClose();
        if (route.node === node.name) routeGo(routeHref(route.tenant, route.cvlan, draft.name.trim()), true);
      }}
    >
      <NodeFields draft={draft} set={set} withEndpoints={node.tokenId === "" && !node.app} />
      {draft.address.trim() !== nodeDraft(node).address && <LockConsequences node={node} />}
    </FormDialog>
  );
}

export function NodeStatusDialog({ node, enable, onClose }: { node: Node; enable: boolean; onClose: () => void }) {
  const refresh = useNodesRefresh();
  const sessions = useOwnerSessions(node);
  return (
    <FormDialog
      title={`${enable ? "Enable" : "Disable"} ${node.name}?`}
      action={enable ? "Enable machine" : "Disable machine"}
      danger={!enable}
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.nodeUpdate, nodeParams(node), { body: { status: enable ? "active" : "disabled" }, reason });
        await sessions.submit(reason);
        await refresh(node);
        onClose();
      }}
    >
      {enable ? (
        <p>Its peers reconnect to it. It keeps its addresses.</p>
      ) : (
        <p>
          Its peers disconnect from it immediately. It keeps its name, addresses and keys, and you can enable it again.
        </p>
      )}
      {!enable && <Consequences of={{ tenantId: node.tenantId, nodes: [node.id], disable: true }} />}
      {!enable && sessions.choice}
    </FormDialog>
  );
}

/** Switches a device between its gateway and direct peering. Both need a new configuration. */
export function NodeGatewayDialog({ cvlan, node, onClose }: { cvlan: Cvlan; node: Node; onClose: () => void }) {
  const refresh = useNodesRefresh();
  const gateways = useGateway(cvlan).data?.items;
  const throughGateway = !node.throughGateway;
  return (
    <FormDialog
      title={
        throughGateway ? `Connect ${node.name} through the gateway?` : `Connect ${node.name} directly to its peers?`
      }
      refusal={throughGateway && gateways?.length === 0 && `${cvlan.name} has no gateway. Set one first.`}
      action={throughGateway ? "Use the gateway" : "Connect directly"}
      onClose={onClose}
      onSubmit={async () => {
        await call(api.nodeUpdate, nodeParams(node), { body: { throughGateway } });
        await refresh(node);
        onClose();
      }}
    >
      <p>
        {throughGateway
          ? "The device needs a new WireGuard configuration, with the gateway as its only peer. It stays valid when you add machines."
          : "The device needs a new WireGuard configuration that lists every peer. You must reissue it whenever you add a machine."}
      </p>
    </FormDialog>
  );
}
