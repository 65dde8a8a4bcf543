/** Offers to end the sessions of a revoked node's owner. A browser on a stolen laptop could add another device. */
import { useState } from "react";
import { call } from "../../api/call";
import { useSession } from "../../api/session";
import type { Node } from "../../api/types";
import * as api from "../../gen/api";
import { Checkbox } from "../../kit/field";
import { maySupportUsers } from "../user/model";

const RISK = "A browser on a lost or stolen machine can otherwise add another device.";

export function useOwnerSessions({ tenantId, ownerId, owner }: Node) {
  const [isChosen, setChosen] = useState(false);
  const session = useSession();
  const mayEnd = "user" in session && maySupportUsers(session.user);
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
    if (isChosen) await call(api.userSessionsEnd, { tenant: tenantId, user: ownerId }, { reason });
  };
  return { choice: owner ? choice : null, submit };
}
