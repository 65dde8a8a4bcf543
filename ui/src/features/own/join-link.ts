/** The link that `cvlancli join` opens. Anybody can write such a link, so every part of it is validated. */
import type { OwnJoinResponse } from "../../gen/cvlan/v1/own_node";
import { base64Url } from "../../lib/base64";
import { nameOfHost } from "./model";

export interface JoinLink {
  /** Base64, as in wg(8). */
  wgPublicKey: string;
  name: string;
  /** The listener of `cvlancli join`. Without one, the user pastes the code. */
  listener: { port: number; state: string } | undefined;
}

const PORT_MIN = 1024;
const PORT_MAX = 65_535;

/** Returns undefined for an invalid link. */
export function joinLinkParse(query: string): JoinLink | undefined {
  const params = new URLSearchParams(query);
  const [key = "", name = "", port, state = ""] = ["key", "name", "port", "state"].map(
    (each) => params.get(each) ?? undefined,
  );
  if (!/^[\w-]{43}$/.test(key)) return undefined;
  const link = { wgPublicKey: `${key.replaceAll("-", "+").replaceAll("_", "/")}=`, name: nameOfHost(name) };
  if (port === undefined) return { ...link, listener: undefined };
  const isValid =
    /^\d+$/.test(port) && Number(port) >= PORT_MIN && Number(port) <= PORT_MAX && /^[\w-]{16,128}$/.test(state);
  return isValid ? { ...link, listener: { port: Number(port), state } } : undefined;
}

export const joinCode = (response: Partial<OwnJoinResponse>) =>
  base64Url(new TextEncoder().encode(JSON.stringify(response)));

export const listenerUrl = ({ port, state }: NonNullable<JoinLink["listener"]>, code: string) =>
  `http://127.0.0.1:${port}/?${new URLSearchParams({ state, code })}`;
