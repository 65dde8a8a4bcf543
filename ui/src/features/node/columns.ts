/** Decodes the columnar node list. Unchanged nodes keep their object, so derived values stay cached. Pure. */
import type { Node, Wire } from "../../api/types";
import { NODE } from "../../gen/api";
import type { NodeColumns, SharedTexts } from "../../gen/cvlan/v1/node";
import { inOrder } from "../../live/fold";

type Column<T> = (index: number) => T;

/** Calls `read` once per distinct text, and shares the result between nodes. */
function shared<T>(column: Wire<SharedTexts> | undefined, read: (text: string) => T): Column<T> {
  const { texts = [], places = [] } = column ?? {};
  const values = texts.map(read);
  const fallback = read("");
  if (places.length > 0) return (index) => values[places[index] ?? 0] ?? fallback;
  return values.length === 1 ? () => values[0] ?? fallback : (index) => values[index] ?? fallback;
}

const text = (value: string) => value;
const optional = (value: string) => value || undefined;
const timeOf = (seconds: string) => (seconds ? new Date(Number(seconds) * 1_000).toISOString() : undefined);
const words = (value: string) => (value ? value.split(" ") : []);

function configOf(value: string) {
  const [state = "", ...changes] = words(value);
  return { state, changes: changes.length > 0 ? changes : NODE.configChanges };
}

/** Decodes ISO timestamps. Adjacent nodes often have the same one. */
function times(column: readonly number[] = []): Column<string | undefined> {
  let [last, shown] = [0, ""];
  return (index) => {
    const seconds = column[index];
    if (!seconds) return undefined;
    if (seconds !== last) [last, shown] = [seconds, new Date(seconds * 1_000).toISOString()];
    return shown;
  };
}

/** Decodes a delta-encoded column. */
function sums(steps: readonly string[] = []): number[] {
  let sum = 0;
  return steps.map((step) => {
    sum += Number(step);
    return sum;
  });
}

/** Adjacent nodes often share the first three octets. */
function addresses(steps: readonly string[] | undefined): Column<string> {
  const column = sums(steps);
  let subnet = -1;
  let prefix = "";
  return (index) => {
    const address = column[index] ?? 0;
    if (address >>> 8 !== subnet) {
      subnet = address >>> 8;
      prefix = `${subnet >>> 16}.${(subnet >>> 8) & 255}.${subnet & 255}.`;
    }
    return prefix + (address & 255);
  };
}

const yes =
  (column = ""): Column<boolean> =>
  (index) =>
    column[index] === "1";

/** A lookup hashes the id, so an empty list has no map. */
const byNode = <T extends { nodeId: string }>(list: readonly T[] = []) =>
  list.length > 0 ? new Map(list.map((each) => [each.nodeId, each])) : undefined;

/** The revision covers all fields that users edit. */
const isSame = (old: Node, now: Node) =>
  old.revision === now.revision &&
  old.online === now.online &&
  old.state === now.state &&
  old.status === now.status &&
  old.ownerId === now.ownerId &&
  old.owner === now.owner &&
  old.keyExpiresAt === now.keyExpiresAt &&
  old.attention === now.attention &&
  old.presenceKnown === now.presenceKnown &&
  old.lastSeenAt === now.lastSeenAt &&
  old.hostname === now.hostname &&
  old.os === now.os &&
  old.agentVersion === now.agentVersion &&
  old.exit === now.exit &&
  old.ssh?.server === now.ssh?.server &&
  old.ssh?.detail === now.ssh?.detail &&
  old.ssh?.source === now.ssh?.source &&
  old.locked === now.locked &&
  old.configState === now.configState &&
  old.configReplaceable === now.configReplaceable &&
  (old.configChanges === now.configChanges || old.configChanges.join() === now.configChanges.join()) &&
  (old.faults === now.faults || JSON.stringify(old.faults) === JSON.stringify(now.faults)) &&
  (old.health === now.health || JSON.stringify(old.health) === JSON.stringify(now.health));

/** Adjacent nodes with the same state share its object. */
function sshStates(wire: Wire<NodeColumns>): Column<Node["ssh"]> {
  const server = shared(wire.sshServers, text);
  const detail = shared(wire.sshDetails, text);
  const source = shared(wire.sshSources, text);
  if (!wire.sshServers) return () => undefined;
  let last: Node["ssh"];
  return (index) => {
    if (last?.server !== server(index) || last.detail !== detail(index) || last.source !== source(index))
      last = { server: server(index), detail: detail(index), source: source(index) };
    return last;
  };
}

function columnReaders(wire: Wire<NodeColumns>) {
  return {
    cvlanId: shared(wire.cvlanIds, text),
    ipv4: addresses(wire.ipv4Steps),
    tags: shared(wire.tags, words),
    endpoints: shared(wire.endpoints, words),
    ownerId: shared(wire.ownerIds, text),
    owner: shared(wire.owners, optional),
    keyExpiresAt: shared(wire.keyExpiries, timeOf),
    hostname: shared(wire.hostnames, text),
    os: shared(wire.os, text),
    agentVersion: shared(wire.agentVersions, text),
    tokenId: shared(wire.tokenIds, text),
    description: shared(wire.descriptions, text),
    exitId: shared(wire.exitIds, text),
    upgradeTo: shared(wire.upgradesTo, text),
    config: shared(wire.configs, configOf),
    status: shared(wire.statuses, text),
    state: shared(wire.states, text),
    attention: shared(wire.attentions, text),
    ssh: sshStates(wire),
    createdAt: times(wire.createdS),
    lastSeenAt: times(wire.lastSeenS),
    online: yes(wire.online),
    presenceKnown: yes(wire.presenceKnown),
    throughGateway: yes(wire.throughGateway),
    gateway: yes(wire.gateway),
    ephemeral: yes(wire.ephemeral),
    app: yes(wire.app),
    locked: yes(wire.locked),
    loggedOut: yes(wire.loggedOut),
    configReplaceable: yes(wire.configReplaceable),
  };
}

/** `before` is the cached list. The response has no public keys. */
export function nodesOfColumns(tenantId: string, wire: Wire<NodeColumns>, before: readonly Node[] = []): Node[] {
  const { ids = [], names = [], ipv6 = [] } = wire;
  const revisions = sums(wire.revisionSteps);
  const of = columnReaders(wire);
  const [faults, health] = [byNode(wire.faults), byNode(wire.health)];
  const exits = new Map((wire.exitIds?.texts ?? []).map((id) => [id, names[ids.indexOf(id)] ?? ""]));
  const old = inOrder(before);
  return ids.map((id, index) => {
    const exitId = of.exitId(index);
    // An object spread here would dominate the run time.
    const node: Node = {
      id,
      tenantId,
      cvlanId: of.cvlanId(index),
      name: names[index] ?? "",
      wgPublicKey: "",
      ipv4: of.ipv4(index),
      ipv6: ipv6[index] ?? "",
      endpoints: of.endpoints(index),
      tags: of.tags(index),
      ownerId: of.ownerId(index),
      owner: of.owner(index),
      keyExpiresAt: of.keyExpiresAt(index),
      status: of.status(index),
      state: of.state(index),
      attention: of.attention(index),
      hostname: of.hostname(index),
      os: of.os(index),
      agentVersion: of.agentVersion(index),
      createdAt: of.createdAt(index),
      updatedAt: undefined,
      revision: String(revisions[index]),
      online: of.online(index),
      presenceKnown: of.presenceKnown(index),
      lastSeenAt: of.lastSeenAt(index),
      tokenId: of.tokenId(index),
      description: of.description(index),
      health: health?.get(id)?.health,
      throughGateway: of.throughGateway(index),
      gateway: of.gateway(index),
      ephemeral: of.ephemeral(index) || undefined,
      app: of.app(index) || undefined,
      locked: of.locked(index) || undefined,
      loggedOut: of.loggedOut(index) || undefined,
      faults: faults?.get(id)?.faults ?? NODE.faults,
      exitId,
      exit: exits.get(exitId) ?? "",
      upgradeTo: of.upgradeTo(index),
      configReplaceable: of.configReplaceable(index) || undefined,
      ssh: of.ssh(index),
      configState: of.config(index).state,
      configChanges: of.config(index).changes,
    };
    const known = old(id);
    return known && isSame(known, node) ? known : node;
  });
}
