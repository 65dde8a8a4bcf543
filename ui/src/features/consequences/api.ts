import { useQuery } from "@tanstack/react-query";
import { problemOf } from "../../api/problem";
import { request, requestJson } from "../../api/session";
import { filled } from "../../api/types";
import type { ConsequenceList, NodeConsequencesRequest } from "../../gen/cvlan/v1/consequence";
import { segment } from "../../live/list";
import { revocable } from "./model";

const EMPTY: ConsequenceList = { items: [], omitted: 0, incomplete: false, isCaller: false };

/** Maximum number of times that a list is read and revoked. One list has 1,000 items of a kind. */
const ROUNDS_MAX = 300;

/** The API path of one resource, or several machines of a tenant. */
export type Subject = string | ({ tenantId: string } & NodeConsequencesRequest);

async function consequencesRead(subject: Subject): Promise<ConsequenceList> {
  if (typeof subject === "string") {
    return filled(EMPTY, (await requestJson<ConsequenceList>("GET", `${subject}/consequences`)).body);
  }
  const { tenantId, ...body } = subject;
  const path = `/tenants/${segment(tenantId)}/nodes:consequences`;
  return filled(EMPTY, (await requestJson<ConsequenceList>("POST", path, { body })).body);
}

/** Read again for each dialog. */
export const useConsequences = (subject: Subject) =>
  useQuery({ queryKey: ["consequences", subject], queryFn: () => consequencesRead(subject), gcTime: 0 });

/** Returns true if the creator is the caller. Reads again after each round, because a user may create keys meanwhile. */
async function revokeCreated(path: string, reason: string): Promise<boolean> {
  for (let round = 0; round < ROUNDS_MAX; round += 1) {
    const { items, isCaller } = await consequencesRead(path);
    const left = revocable(items);
    if (left.length === 0) return isCaller;
    for (const item of left) {
      const sent =
        item.remedy === "disable"
          ? request("PATCH", item.path, { body: { status: "disabled" }, reason })
          : request("DELETE", item.path, { reason });
      await sent.catch((error: unknown) => {
        if (problemOf(error).status !== 404) throw error;
      });
    }
  }
  throw new Error("New credentials keep appearing. Delete the account alone first.");
}

/** Deletes the user or API key at `path`, which ends with its id, and revokes all that it created. */
export async function deleteWithCreated(path: string, reason: string): Promise<void> {
  // A caller can revoke nothing after its own deletion.
  const isCaller = await revokeCreated(path, reason);
  await request("DELETE", path, { reason });
  if (!isCaller) await revokeCreated(path, reason);
}
