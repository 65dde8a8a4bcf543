import { useState } from "react";
import { call } from "../../api/call";
import type { Node } from "../../api/types";
import * as api from "../../gen/api";
import { FormDialog } from "../../kit/dialog";
import { Checkbox } from "../../kit/field";
import { routeGo, routeHref, useRoute } from "../../lib/route";
import { Consequences } from "../consequences/list";
import { nodeParams, useNodesRefresh } from "./api";
import { useOwnerSessions } from "./owner-sessions";

export function NodeDeleteDialog({ node, onClose }: { node: Node; onClose: () => void }) {
  const route = useRoute();
  const refresh = useNodesRefresh();
  const [isLost, setLost] = useState(false);
  const sessions = useOwnerSessions(node);
  const device = node.tokenId === "";
  return (
    <FormDialog
      title={`Delete ${node.name}?`}
      action="Delete machine"
      danger
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        const body = { nodes: [node.id], delete: true, lost: true };
        if (isLost) await call(api.nodeBulkUpdate, { tenant: node.tenantId }, { body, reason });
        else await call(api.nodeDelete, nodeParams(node), { reason });
        await sessions.submit(reason);
        await refresh(node);
        onClose();
        if (route.node === node.name) routeGo(routeHref(route.tenant), true);
      }}
    >
      <p>
        {device || node.app ? "Its" : "Its certificate is revoked, its"} peers disconnect from it immediately, and{" "}
        <span className="mono">{node.ipv4 || node.ipv6}</span> is released for later reuse.
      </p>
      <Consequences of={{ tenantId: node.tenantId, nodes: [node.id], disable: false }} />
      <p className="text-muted">
        To rejoin,{" "}
        {node.app
          ? "the app must log in again"
          : device
            ? "the device must be added again"
            : "the machine needs a valid registration token"}
        .
      </p>
      <Checkbox
        label="It was lost or stolen"
        hint="Its key is revoked. No settings file and no revert of the tenant brings it back."
        checked={isLost}
        onChange={setLost}
      />
      {sessions.choice}
    </FormDialog>
  );
}
