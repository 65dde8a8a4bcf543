/**
 * Reads the whole list of nodes, which the controller sends by columns. A node that is as it was stays the same object: then
 * nothing that was made of it has to be made again. Pure.
 */
import type { Node, Wire } from "../../api/types";
import type { NodeColumns, SharedTexts } from "../../gen/cvlan/v1/node";
import { inOrder } from "../../live/fold";
import { NODE } from "./model";

type Column<T> = (place: number) => T;

/** `read` is called for each text once: nodes share what it returns. */
function shared<T>(column: Wire<SharedTexts> | undefined, read: (text: string) => T): Column<T> {
  const { texts = [], places = [] } = column ?? {};
  const values = texts.map(read);
  const fallback = read("");
  if (places.length > 0) return (place) => values[places[place] ?? 0] ?? fallback;
  return values.length === 1 ? () => values[0] ?? fallback : (place) => values[place] ?? fallback;
}

const text = (value: string) => value;
const words = (value: string) => (value ? value.split(" ") : []);

function configOf(value: string) {
  const [state = "", ...changes] = words(value);
  return { state, changes: changes.length > 0 ? changes : NODE.configChanges };
}

/** 2026-12-22T12:00:00.000Z; nodes that joined together have the same. */
function times(column: readonly number[] = []): Column<string | undefined> {
  let [last, shown] = [0, ""];
  return (place) => {
    const seconds = column[place];
    if (!seconds) return undefined;
    if (seconds !== last) [last, shown] = [seconds, new Date(seconds * 1_000).toISOString()];
    return shown;
  };
}

/** Adds up a column of differences. */
function sums(steps: readonly string[] = []): number[] {
  let sum = 0;
  return steps.map((step) => {
    sum += Number(step);
    return sum;
  });
}

const ipv4Text = (address = 0) =>
  `${address >>> 24}.${(address >>> 16) & 255}.${(address >>> 8) & 255}.${address & 255}`;

const yes =
  (column = ""): Column<boolean> =>
  (place) =>
    column[place] === "1";

const byNode = <T extends { nodeId: string }>(list: readonly T[] = []) =>
  new Map(list.map((each) => [each.nodeId, each]));

/** True if the object still says all that the controller says. The revision stands for what people change. */
const isSame = (old: Node, now: Node) =>
  old.revision === now.revision &&
  old.online === now.online &&
  old.state === now.state &&
  old.attention === now.attention &&
  old.presenceKnown === now.presenceKnown &&
  old.lastSeenAt === now.lastSeenAt &&
  old.hostname === now.hostname &&
  old.os === now.os &&
  old.agentVersion === now.agentVersion &&
  old.exit === now.exit &&
  old.configState === now.configState &&
  (old.configChanges === now.configChanges || old.configChanges.join() === now.configChanges.join()) &&
  (old.faults === now.faults || JSON.stringify(old.faults) === JSON.stringify(now.faults)) &&
  (old.health === now.health || JSON.stringify(old.health) === JSON.stringify(now.health));

/** `before` is the list as the page has it. The answer lacks the keys of the nodes. */
export function nodesOfColumns(tenantId: string, wire: Wire<NodeColumns>, before: readonly Node[] = []): Node[] {
  const { ids = [], names = [], ipv6 = [] } = wire;
  const [ipv4, revisions] = [sums(wire.ipv4Steps), sums(wire.revisionSteps)];
  const of = {
    cvlanId: shared(wire.cvlanIds, text),
    tags: shared(wire.tags, words),
    endpoints: shared(wire.endpoints, words),
    ownerId: shared(wire.ownerIds, text),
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
    createdAt: times(wire.createdS),
    lastSeenAt: times(wire.lastSeenS),
    online: yes(wire.online),
    presenceKnown: yes(wire.presenceKnown),
    throughGateway: yes(wire.throughGateway),
    gateway: yes(wire.gateway),
  };
  const [faults, health] = [byNode(wire.faults), byNode(wire.health)];
  const exits = new Map((wire.exitIds?.texts ?? []).map((id) => [id, names[ids.indexOf(id)] ?? ""]));
  const old = inOrder(before);
  return ids.map((id, place) => {
    const exitId = of.exitId(place);
    // Without a spread, which would take most of the time.
    const node: Node = {
      id,
      tenantId,
      cvlanId: of.cvlanId(place),
      name: names[place] ?? "",
      wgPublicKey: "",
      ipv4: ipv4Text(ipv4[place]),
      ipv6: ipv6[place] ?? "",
      endpoints: of.endpoints(place),
      tags: of.tags(place),
      ownerId: of.ownerId(place),
      status: of.status(place),
      state: of.state(place),
      attention: of.attention(place),
      hostname: of.hostname(place),
      os: of.os(place),
      agentVersion: of.agentVersion(place),
      createdAt: of.createdAt(place),
      updatedAt: undefined,
      revision: String(revisions[place]),
      online: of.online(place),
      presenceKnown: of.presenceKnown(place),
      lastSeenAt: of.lastSeenAt(place),
      tokenId: of.tokenId(place),
      description: of.description(place),
      health: health.get(id)?.health,
      throughGateway: of.throughGateway(place),
      gateway: of.gateway(place),
      faults: faults.get(id)?.faults ?? NODE.faults,
      exitId,
      exit: exits.get(exitId) ?? "",
      upgradeTo: of.upgradeTo(place),
      configState: of.config(place).state,
      configChanges: of.config(place).changes,
    };
    const known = old(id);
    return known && isSame(known, node) ? known : node;
  });
}
