import type { Node } from "../../api/types";
import { FormDialog } from "../../kit/dialog";
import { routeGo, routeHref, useRoute } from "../../lib/route";
import { Consequences } from "../consequences/list";
import { nodeDelete, useNodesRefresh } from "./api";

export function NodeDeleteDialog({ node, onClose }: { node: Node; onClose: () => void }) {
  const route = useRoute();
  const refresh = useNodesRefresh();
  const device = node.tokenId === "";
  return (
    <FormDialog
      title={`Delete ${node.name}?`}
      action="Delete machine"
      danger
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await nodeDelete(node.tenantId, node.id, reason);
        await refresh(node);
        onClose();
        if (route.node === node.name) routeGo(routeHref(route.tenant), true);
      }}
    >
      <p>
        {device ? "Its" : "Its certificate is revoked, its"} peers disconnect from it immediately, and{" "}
        <span className="mono">{node.ipv4 || node.ipv6}</span> is released for later reuse.
      </p>
      <Consequences of={{ tenantId: node.tenantId, nodes: [node.id], disable: false }} />
      <p className="text-muted">
        To rejoin, {device ? "the device must be added again" : "the machine needs a valid registration token"}.
      </p>
    </FormDialog>
  );
}
