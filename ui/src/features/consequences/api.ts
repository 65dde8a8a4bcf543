import { useQuery } from "@tanstack/react-query";
import { call } from "../../api/call";
import { Problem, problemOf } from "../../api/problem";
import { request, requestJson } from "../../api/session";
import { filled } from "../../api/types";
import * as api from "../../gen/api";
import type { ConsequenceList, NodeConsequencesRequest } from "../../gen/cvlan/v1/consequence";
import { label, names, revocable } from "./model";

/** Maximum number of times that a list is read and revoked. One list has 1,000 items of a kind. */
const ROUNDS_MAX = 300;

/** The path of one resource's consequences, or several machines of a tenant. */
export type Subject = string | ({ tenantId: string } & NodeConsequencesRequest);

async function consequencesRead(subject: Subject): Promise<ConsequenceList> {
  if (typeof subject === "string") {
    return filled(api.CONSEQUENCE_LIST, (await requestJson<ConsequenceList>("GET", subject)).body);
  }
  const { tenantId, ...body } = subject;
  return call(api.nodeConsequenceList, { tenant: tenantId }, { body });
}

/** Read again for each dialog. */
export const useConsequences = (subject: Subject) =>
  useQuery({ queryKey: ["consequences", subject], queryFn: () => consequencesRead(subject), gcTime: 0 });

/** A resource that is gone needs no revocation. */
function ignoreMissing(error: unknown): void {
  if (problemOf(error).status !== 404) throw error;
}

/**
 * Refetches after each round, because a user may create keys meanwhile. One failure does not stop the other
 * revocations.
 */
async function revokeCreated(path: string, reason: string): Promise<void> {
  for (let round = 0; round < ROUNDS_MAX; round += 1) {
    const left = revocable((await consequencesRead(path)).items);
    if (left.length === 0) return;
    const refusals: Problem[] = [];
    for (const item of left) {
      const sent =
        item.remedy === "disable"
          ? request("PATCH", item.path, { body: { status: "disabled" }, reason })
          : request("DELETE", item.path, { reason });
      await sent.catch(ignoreMissing).catch((error: unknown) => {
        const { status, code, title, message, retryAfter } = problemOf(error);
        if (status === 0 || status === 401 || retryAfter !== undefined) throw error;
        refusals.push(new Problem(status, code, title, `${label(item)} (${message})`));
      });
    }
    const [first] = refusals;
    if (first)
      throw new Problem(
        first.status,
        first.code,
        first.title,
        `Not revoked: ${names(refusals, ({ detail }) => detail)}.`,
      );
  }
  throw new Error("New credentials keep appearing. Check the users, API keys and tokens, then try again.");
}

/** Calls `end`, which deletes or disables an account, and revokes all that it created. `path` lists its consequences. */
export async function endWithCreated(path: string, reason: string, end: () => Promise<unknown>): Promise<void> {
  // An unavailable SQL view must not block the revocation of a leaked credential.
  const { isCaller } = await consequencesRead(path).catch(() => api.CONSEQUENCE_LIST);
  // A caller can revoke nothing after its own deletion.
  if (isCaller) await revokeCreated(path, reason);
  await end();
  if (!isCaller) await revokeCreated(path, reason);
}

/** As `endWithCreated`, for the deletion of a user or an API key. Can be repeated. */
export const deleteWithCreated = (path: string, reason: string, remove: () => Promise<unknown>) =>
  endWithCreated(path, reason, () => remove().catch(ignoreMissing));
