import { useQueryClient } from "@tanstack/react-query";
import { type Keys, request, requestJson } from "../../api/session";
import type { MemberAddRequest, MemberAddResponse, Wire } from "../../api/types";
import { segment } from "../../live/list";

/** Votes and leadership have no events, so the status must be refetched. */
export function useClusterRefresh(): () => void {
  const client = useQueryClient();
  return () => void client.invalidateQueries({ queryKey: ["cluster"] });
}

export async function memberAdd(body: MemberAddRequest, keys: Keys): Promise<Wire<MemberAddResponse>> {
  return (await requestJson<MemberAddResponse>("POST", "/cluster/members", { body, keys })).body;
}

export async function memberRemove(id: string, reason: string): Promise<void> {
  await request("DELETE", `/cluster/members/${segment(id)}`, { reason });
}

export async function memberPromote(id: string): Promise<void> {
  await request("POST", `/cluster/members/${segment(id)}/promote`);
}

/** `to` is a voter's id, or "" for the most up-to-date voter. */
export async function leaderTransfer(to: string): Promise<void> {
  await request("POST", "/cluster/transfer-leader", { body: { to } });
}
