/** Offers to end the sessions of a revoked node's owner. A browser on a stolen laptop could add another device. */
import { useState } from "react";
import { request, useSession } from "../../api/session";
import type { Node } from "../../api/types";
import { Checkbox } from "../../kit/field";
import { segment } from "../../live/list";
import { mayManageUsers } from "../user/model";

const RISK = "A browser on a lost or stolen machine can otherwise add another device.";

export function useOwnerSessions({ tenantId, ownerId, owner }: Node) {
  const [isChosen, setChosen] = useState(false);
  const session = useSession();
  const mayEnd = "user" in session && mayManageUsers(session.user, tenantId);
  const choice = mayEnd ? (
    <Checkbox
      label={`Also log its owner ${owner} out everywhere`}
      hint={RISK}
      checked={isChosen}
      onChange={setChosen}
    />
  ) : (
    <p>
      Its owner {owner} stays logged in; ask an administrator to end those sessions. {RISK}
    </p>
  );
  const submit = async (reason: string) => {
    if (isChosen)
      await request("DELETE", `/tenants/${segment(tenantId)}/users/${segment(ownerId)}/sessions`, { reason });
  };
  return { choice: owner ? choice : null, submit };
}
