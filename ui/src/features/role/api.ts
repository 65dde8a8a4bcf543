/** The actions that the caller may take on particular users and machines. For a help desk, the controller lists them. */
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { call } from "../../api/call";
import { problemOf } from "../../api/problem";
import type { User } from "../../api/types";
import * as api from "../../gen/api";
import { NODES_CHANGED_MAX } from "../../gen/constants";
import { usePolling } from "../../live/live";
import { mayManageNetworks, mayManageUsers, maySupportUsers } from "../user/model";

export type NodeAction = "approve" | "disable" | "enable" | "renew";
export type UserAction = "disable" | "enable" | "logout" | "reset_password" | "reset_totp";

export interface Allowed<Action> {
  has: (id: string, action: Action) => boolean;
  /** Sentences that say why a help desk lacks an action. */
  refusals: (id: string) => string[];
}

/** A new revision makes the hook ask again. */
type Subjects = readonly { id: string; revision?: unknown }[];

const sentence = (text: string) => `${text.charAt(0).toUpperCase()}${text.slice(1).replace(/\.$/, "")}.`;

/** `byRole` decides for every role but `helpdesk`. */
function useAllowed<Action extends string>(
  me: User,
  tenant: string,
  subjects: Subjects,
  byRole: (action: Action) => boolean,
): Allowed<Action> {
  const asked = me.role === "helpdesk" ? subjects.slice(0, NODES_CHANGED_MAX) : [];
  const { data, error } = useQuery({
    queryKey: ["helpdesk-actions", tenant, asked.map(({ id, revision }) => `${id} ${revision}`).join()],
    queryFn: async ({ signal }) => {
      const body = { ids: asked.map(({ id }) => id) };
      const { items } = await call(api.helpdeskActionList, { tenant }, { body, signal });
      return new Map(items.map((item) => [item.id, item]));
    },
    enabled: asked.length > 0,
    placeholderData: keepPreviousData,
    refetchInterval: usePolling(),
  });
  const failure = error ? [`the available actions are unknown: ${problemOf(error).message}`] : [];
  return {
    has: (id, action) => data?.get(id)?.actions.includes(action) ?? byRole(action),
    refusals: (id) => (data?.get(id)?.refusals ?? failure).map(sentence),
  };
}

export const useAllowedActions = (me: User, tenantId: string, users: Subjects) =>
  useAllowed<UserAction>(me, tenantId, users, () => mayManageUsers(me, tenantId));

export const useAllowedNodeActions = (me: User, tenantId: string, nodes: Subjects) =>
  useAllowed<NodeAction>(
    me,
    tenantId,
    nodes,
    (action) => mayManageNetworks(me) && (action !== "renew" || maySupportUsers(me)),
  );
