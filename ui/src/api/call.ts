/** Calls the generated operations (gen/api.ts). A misspelt parameter or field fails the type check. */
import type { Operation } from "../gen/api";
import { type RequestOptions, requestJson } from "./session";
import { filled, type Wire } from "./types";

/** Rejects unknown fields. TypeScript itself finds them only in a literal, not in a variable or a spread. */
type NoOthers<Given, Known> = Record<Exclude<keyof Given, keyof Known>, never>;

export type Exact<Given, Known> = Given & NoInfer<NoOthers<Given, Known>>;

/** A request may omit any field of its message. */
export type BodyOf<Sent, Body> = Wire<Body> & NoOthers<Sent, Body>;

export type ParamsOf<Called> = Called extends Operation<infer Params, unknown, unknown> ? Params : never;

export interface CallOptions<Body> extends RequestOptions {
  body?: Body;
}

/** `params` has the path's and the query's parameters. The query leaves out those that are undefined or empty. */
export function pathOf<Params extends object, Given extends Params>(
  operation: Operation<Params, unknown, unknown>,
  params: Exact<Given, Params>,
): string {
  const isClusterWide = operation.hasTwin && "tenant" in params && params.tenant === "";
  let path = isClusterWide ? operation.path.replace("/tenants/{tenant}", "") : operation.path;

  const query = new URLSearchParams();
  for (const [name, value = ""] of Object.entries<string | number | boolean>(params)) {
    const placeholder = `{${name}}`;
    if (path.includes(placeholder)) path = path.replace(placeholder, encodeURIComponent(value));
    else if (value !== "") query.set(name, String(value));
  }
  return query.size > 0 ? `${path}?${query}` : path;
}

/**
 * Fills the response and a list's items with their defaults. Deeper messages stay as they were sent: a rule is written
 * back, and an earlier controller would reject an added field.
 */
function replyFilled<Reply>({ defaults, itemDefaults }: Operation<unknown, unknown, Reply>, wire: Wire<Reply>): Reply {
  const reply = { ...defaults, ...wire } as Reply & { items: object[] };
  if (itemDefaults) reply.items = reply.items.map((item) => filled(itemDefaults, item));
  return reply;
}

/** As `call`, and also returns the seq of the response's checkpoint and the number of items across all pages. */
export async function callWithHeaders<
  Params extends object,
  Given extends Params,
  Body,
  Sent extends BodyOf<Sent, Body>,
  Reply,
>(
  operation: Operation<Params, Body, Reply>,
  params: Exact<Given, Params>,
  options: CallOptions<Sent> = {},
): Promise<{ body: Reply; seq: number; total: number }> {
  const response = await requestJson<Reply>(operation.method, pathOf<Params, Given>(operation, params), options);
  return { ...response, body: replyFilled(operation, response.body) };
}

/** Throws a Problem on an error status. */
export async function call<Params extends object, Given extends Params, Body, Sent extends BodyOf<Sent, Body>, Reply>(
  operation: Operation<Params, Body, Reply>,
  params: Exact<Given, Params>,
  options: CallOptions<Sent> = {},
): Promise<Reply> {
  return (await callWithHeaders<Params, Given, Body, Sent, Reply>(operation, params, options)).body;
}
