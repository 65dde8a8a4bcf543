/** Puts the controller's SSH state of a node, or of a login's two ends, into words. */
import type { SshState } from "../../gen/cvlan/v1/sync";

export const isSshDown = (state: SshState | undefined) => state?.server === "off" || state?.server === "broken";

export const sshServerText = ({ server, detail }: SshState) =>
  detail ? `${server}: ${detail.replaceAll("`", "")}` : server;

const SOURCES: Readonly<Record<string, string>> = {
  shared: "shares its identity, because it cannot vouch for its connections",
  refused: "cannot log in by identity until CVLAN is upgraded and running there",
};

/** Undefined for a source that vouches. */
export const sshSourceText = (state: SshState | undefined) => SOURCES[state?.source ?? ""];
