/** Selects the exit node of a device. Agents and apps select theirs locally. */
import { useState } from "react";
import { call } from "../../api/call";
import type { Node } from "../../api/types";
import * as api from "../../gen/api";
import { FormDialog } from "../../kit/dialog";
import { Select } from "../../kit/field";
import { ProblemBox } from "../../kit/problem";
import { useRoutes } from "../route";
import { nodeParams, useNodesRefresh } from "./api";

export function NodeExitDialog({ node, onClose }: { node: Node; onClose: () => void }) {
  const [exit, setExit] = useState(node.exitId);
  const refresh = useNodesRefresh();
  const { data, error } = useRoutes(node.tenantId);
  const names = new Map([["", "None"]]);
  // An exit node stays assigned after it has lost its route.
  if (node.exitId) names.set(node.exitId, node.exit || "deleted");
  for (const { cvlanId, prefix, state, viaId, via } of data?.items ?? []) {
    if (cvlanId === node.cvlanId && prefix.endsWith("/0") && state !== "offered") names.set(viaId, via);
  }
  return (
    <FormDialog
      title={`Exit node of ${node.name}`}
      refusal={
        data !== undefined &&
        names.size === 1 &&
        "This network has no exit node. Add a route to 0.0.0.0/0 on the Networks page first."
      }
      action="Save"
      ready={exit !== node.exitId}
      askReason
      onClose={onClose}
      onSubmit={async (reason) => {
        await call(api.nodeUpdate, nodeParams(node), { body: { exit }, reason });
        await refresh(node);
        onClose();
      }}
    >
      <ProblemBox error={error} />
      <Select
        label="Exit node"
        value={exit}
        options={[...names].map(([id, name]) => ({ id, name }))}
        onChange={setExit}
      />
      <p className="text-muted">
        The exit node forwards the device's internet traffic, if an access rule allows it. The device needs a new
        WireGuard configuration afterwards.
      </p>
    </FormDialog>
  );
}
