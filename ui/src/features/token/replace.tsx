import { useState } from "react";
import { call } from "../../api/call";
import { keysCreate } from "../../api/session";
import type { Node, TokenCreateResponse } from "../../api/types";
import * as api from "../../gen/api";
import { FormDialog } from "../../kit/dialog";
import { Choice } from "../../kit/field";
import { TokenSecret } from "./dialogs";
import { LIFETIMES, type Lifetime, replacementRequest } from "./form";

/** Creates a token with which another machine takes over the node. */
export function ReplaceDialog({ node, onClose }: { node: Node; onClose: () => void }) {
  const [lifetime, setLifetime] = useState<Lifetime>("3600");
  const [created, setCreated] = useState<TokenCreateResponse>();
  const [keys] = useState(keysCreate);
  if (created) {
    const outcome = `The new machine takes over ${node.name} when it joins.`;
    return <TokenSecret title={`Replace ${node.name}`} {...{ created, outcome, onClose }} />;
  }
  return (
    <FormDialog
      title={`Replace ${node.name}?`}
      action="Create token"
      onClose={onClose}
      onSubmit={async () => {
        const body = replacementRequest(node, lifetime);
        setCreated(await call(api.tokenCreate, { tenant: node.tenantId }, { body, keys }));
      }}
    >
      <p>
        The machine that joins with this token becomes {node.name}. It keeps the addresses, tags, groups, routes and
        access rules.
      </p>
      <p className="text-muted">
        The current machine works until then. After that its key and certificate are refused.
      </p>
      <Choice label="Valid for" value={lifetime} options={LIFETIMES} onChange={setLifetime} />
    </FormDialog>
  );
}
