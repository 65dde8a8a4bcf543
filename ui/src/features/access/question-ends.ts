/** The controller evaluates one machine or address at each end of a question. A user or a DNS record may have several. */
import { call } from "../../api/call";
import { problemOf } from "../../api/problem";
import * as api from "../../gen/api";
import { listRead } from "../../live/list";

/** Maximum number of evaluations for one question. */
export const EVALUATIONS_MAX = 25;

export interface QuestionEnd {
  /** For a request. */
  id: string;
  name: string;
}

export const isAmbiguous = (error: unknown) => problemOf(error).code === "name_ambiguous";

const unlessMissing = <T>(read: Promise<T>) =>
  read.catch((error) => (problemOf(error).status === 404 ? undefined : Promise.reject(error)));

/** A machine's name takes precedence over a record's, and that over a user's. Any other text stands for itself. */
export async function endsRead(tenant: string, text: string, signal: AbortSignal): Promise<QuestionEnd[]> {
  const itself = [{ id: text, name: text }];
  const owner = text.replace(/^user:/, "");
  if (owner === "" || text === "internet" || /[:/]/.test(owner)) return itself;

  if (owner === text) {
    if (await unlessMissing(call(api.nodeGet, { tenant, node: text }, { signal }))) return itself;

    const records = await listRead(api.nameList, { tenant, name: text }, EVALUATIONS_MAX + 1, signal);
    const targets = records.items.flatMap(({ nodeIds, nodes, addresses }) => [
      ...nodeIds.map((id, at) => ({ id, name: nodes[at] ?? id })),
      ...addresses.map((address) => ({ id: address, name: address })),
    ]);
    if (targets.length > 0) return targets;
  }

  const owned = await unlessMissing(listRead(api.nodeList, { tenant, owner }, EVALUATIONS_MAX + 1, signal));
  return owned?.items.length ? [...owned.items] : itself;
}
