import { useQuery } from "@tanstack/react-query";
import { Problem, problemOf } from "../../api/problem";
import { request, requestJson } from "../../api/session";
import { filled } from "../../api/types";
import type { ConsequenceList, NodeConsequencesRequest } from "../../gen/cvlan/v1/consequence";
import { segment } from "../../live/list";
import { label, names, revocable } from "./model";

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

/** Calls `end`, which deletes or disables the account at `path`, and revokes all that the account created. */
export async function endWithCreated(path: string, reason: string, end: () => Promise<unknown>): Promise<void> {
  // An unavailable SQL view must not block the revocation of a leaked credential.
  const { isCaller } = await consequencesRead(path).catch(() => EMPTY);
  // A caller can revoke nothing after its own deletion.
  if (isCaller) await revokeCreated(path, reason);
  await end();
  if (!isCaller) await revokeCreated(path, reason);
}

/** Deletes the user or API key at `path`, which ends with its id, and revokes all that it created. Can be repeated. */
export const deleteWithCreated = (path: string, reason: string) =>
  endWithCreated(path, reason, () => request("DELETE", path, { reason }).catch(ignoreMissing));
