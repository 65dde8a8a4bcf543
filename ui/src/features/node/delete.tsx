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
        {device ? "The" : "Its certificate stops working at once, the"} other machines of the network drop it, and{" "}
        <span className="mono">{node.ipv4 || node.ipv6}</span> becomes free again later.
      </p>
      <Consequences of={{ tenantId: node.tenantId, nodes: [node.id], disable: false }} />
      <p className="text-muted">
        To come back, {device ? "it has to be added again" : "the machine needs an active token"}.
      </p>
    </FormDialog>
  );
}
