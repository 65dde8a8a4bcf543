/** Nodes: how events change the list, and how they read. */
import type { LogEvent, Node, NodeUpdated } from "../../api/types";
import { type Fold, itemAdd, itemChange, itemRemove, stamp } from "../../live/fold";
import { type Describe, enumerate, type NameOf, type Part, type Sentence, type Thing, thing, who } from "../sentence";
import { NODE_TEXTS, nodeTexts, nodeTextsGiven } from "./fields";

export const NODE: Node = {
  id: "",
  tenantId: "",
  cvlanId: "",
  name: "",
  wgPublicKey: "",
  ipv4: "",
  ipv6: "",
  endpoints: [],
  tags: [],
  ownerId: "",
  status: "active",
  hostname: "",
  os: "",
  agentVersion: "",
  revision: "0",
  online: false,
  presenceKnown: false,
  tokenId: "",
  throughGateway: false,
  faults: [],
  gateway: false,
  exitId: "",
  exit: "",
  upgradeTo: "",
  configState: "",
  configChanges: [],
  ...nodeTexts({}),
};

/** The exit that an event names, if it names one. An event has only its id. */
const exitOf = (items: readonly Node[], exitId: string | undefined): Partial<Pick<Node, "exitId" | "exit">> =>
  exitId === undefined ? {} : { exitId, exit: items.find(({ id }) => id === exitId)?.name ?? "" };

/** True if the event may change the state of a device's file, which only the controller computes. */
function affectsConfigs(items: readonly Node[], event: LogEvent, tenantId: string | undefined): boolean {
  const hasRecord = ({ configState }: Node) => configState === "current" || configState === "outdated";
  // Vrouters belong to no tenant.
  if (event.vrouter) return items.some(hasRecord);
  if (event.tenantId !== tenantId) return false;
  // The devices of a removed gateway also go offline.
  if (event.gateway) return items.some((item) => item.throughGateway || hasRecord(item));
  if (event.route || event.site || event.cvlan?.updated) return items.some(hasRecord);
  const { created, updated, deleted, endpointsChanged, configIssued } = event.node ?? {};
  if (configIssued?.wgPublicKey) return true;
  const moves = updated && [updated.status, updated.throughGateway, updated.exitId].some((it) => it !== undefined);
  if (!(moves || deleted || endpointsChanged || (created && !created.throughGateway))) return false;
  const id = (updated ?? endpointsChanged)?.nodeId;
  // A deleted node takes its routes along. Other changes of peers concern only devices without a gateway.
  const isAffected = (item: Node) => item.configState === "current" && (deleted || !item.throughGateway);
  return items.some((item) => (item.id === id && hasRecord(item)) || isAffected(item));
}

/** Scope: [tenant id, CVLAN id, text searched for]; without a CVLAN the nodes of all. */
export const nodeFold: Fold<Node> = (items, event, { args: [tenantId, place, search], complete }) => {
  const { created, updated, deleted, endpointsChanged, tagsChanged, configIssued } = event.node ?? {};
  if (affectsConfigs(items, event, tenantId)) return undefined;
  if (configIssued) {
    const current = { configState: "current", configChanges: [] };
    return itemChange(items, configIssued.nodeId, (item) => ({ ...item, ...current }));
  }
  if (created) {
    const { cvlanId } = created;
    if (event.tenantId !== tenantId || (place && cvlanId !== place)) return items;
    // Only the controller knows whether the node belongs to a part of a longer list, or to a search.
    if (search || !complete) return undefined;
    const { nodeId: id, name, ipv4 = "", ipv6 = "", hostname = "", os = "", agentVersion = "" } = created;
    return itemAdd(items, {
      ...NODE,
      ...{ id, tenantId: event.tenantId, cvlanId, name, ipv4, ipv6, hostname, os, agentVersion },
      ...nodeTexts(created),
      // The generated type is wrong: `bytes` are base64 in JSON, as is the key of a node.
      wgPublicKey: String(created.wgPublicKey ?? ""),
      endpoints: created.endpoints ?? [],
      tags: created.tags ?? [],
      tokenId: created.enrolment?.tokenId ?? "",
      throughGateway: created.throughGateway ?? false,
      gateway: created.gateway ?? false,
      configState: created.enrolment || created.gateway ? "" : "unknown",
      ...exitOf(items, created.exitId),
      createdAt: event.time,
      ...stamp(event),
    });
  }
  if (updated?.about) {
    // What a machine says of itself is no change that an edit could collide with.
    const { hostname = "", os = "", agentVersion = "" } = updated.about;
    return itemChange(items, updated.nodeId, (item) => {
      const upgradeTo = item.upgradeTo === agentVersion ? "" : item.upgradeTo;
      return { ...item, hostname, os, agentVersion, upgradeTo };
    });
  }
  if (updated) {
    return itemChange(items, updated.nodeId, (item) => ({
      ...item,
      name: updated.name ?? item.name,
      status: updated.status ?? item.status,
      throughGateway: updated.throughGateway ?? item.throughGateway,
      upgradeTo: updated.upgradeTo ?? item.upgradeTo,
      ...exitOf(items, updated.exitId),
      ...nodeTextsGiven(updated),
      ...stamp(event),
    }));
  }
  if (deleted) return itemRemove(items, deleted.nodeId);
  if (endpointsChanged) {
    const { nodeId, endpoints = [] } = endpointsChanged;
    return itemChange(items, nodeId, (item) => ({ ...item, endpoints, ...stamp(event) }));
  }
  if (tagsChanged) {
    const { nodeId, tags = [] } = tagsChanged;
    return itemChange(items, nodeId, (item) => ({ ...item, tags, ...stamp(event) }));
  }
  return items;
};

const STATUS_VERBS: Record<string, string> = { active: "enabled", disabled: "disabled" };

/** An event has only the fields that changed: mostly a single field. */
function describeUpdate(updated: NodeUpdated, actor: Thing, nameOf: NameOf): Sentence {
  const { nodeId, name, status, throughGateway, exitId, upgradeTo } = updated;
  const node = thing(nodeId, name ?? nameOf(nodeId));
  const texts = NODE_TEXTS.filter(({ key }) => updated[key] !== undefined).map(({ label }) => label.toLowerCase());
  const clauses: Part[][] = [];
  if (name !== undefined) clauses.push(["renamed a machine to ", node]);
  if (status !== undefined) {
    const object = clauses.length > 0 ? "it" : node;
    const verb = STATUS_VERBS[status];
    clauses.push(verb ? [verb, " ", object] : ["set ", object, ` to ${status}`]);
  }
  if (texts.length > 0) {
    const what = texts.join(" and ");
    clauses.push(clauses.length > 0 ? [`changed its ${what}`] : [`changed the ${what} of `, node]);
  }
  if (throughGateway !== undefined) {
    const object = clauses.length > 0 ? "it" : node;
    clauses.push(["had ", object, throughGateway ? " go through the gateway" : " reach the machines itself"]);
  }
  if (exitId !== undefined) {
    const object = clauses.length > 0 ? "it" : node;
    const way = exitId ? [" through ", thing(exitId, nameOf(exitId))] : [" by its own network"];
    clauses.push(["had ", object, " reach the internet", ...way]);
  }
  if (upgradeTo !== undefined) {
    const object = clauses.length > 0 ? "it" : node;
    clauses.push(upgradeTo ? ["asked ", object, ` to upgrade to ${upgradeTo}`] : ["let ", object, " keep its version"]);
  }
  return { tone: "change", parts: [actor, " ", ...enumerate(clauses)] };
}

export const nodeDescribe: Describe = (event, nameOf) => {
  const { created, updated, deleted, endpointsChanged, tagsChanged, configIssued } = event.node ?? {};
  const actor = who(event, nameOf);
  if (configIssued) {
    const file = configIssued.wgPublicKey ? "a WireGuard file with a new key" : "a WireGuard file";
    const device = thing(configIssued.nodeId, nameOf(configIssued.nodeId));
    return { tone: "change", parts: [actor, ` issued ${file} for `, device] };
  }
  if (created) {
    const node = thing(created.nodeId, created.name);
    const cvlan = thing(created.cvlanId, nameOf(created.cvlanId));
    const address = created.ipv4 || created.ipv6;
    const at = address ? ` as ${address}` : "";
    if (created.enrolment) return { tone: "add", parts: [node, " joined ", cvlan, at] };
    return { tone: "add", parts: [actor, " added device ", node, " to ", cvlan, at] };
  }
  if (updated?.about) {
    const { hostname = "", os = "", agentVersion = "" } = updated.about;
    const said = [hostname, os, agentVersion && `agent ${agentVersion}`].filter(Boolean).join(", ");
    return { tone: "change", parts: [thing(updated.nodeId, nameOf(updated.nodeId)), ` reports ${said}`] };
  }
  if (updated) return describeUpdate(updated, actor, nameOf);
  if (deleted) {
    return { tone: "remove", parts: [actor, " deleted machine ", thing(deleted.nodeId, nameOf(deleted.nodeId))] };
  }
  if (endpointsChanged) {
    const node = thing(endpointsChanged.nodeId, nameOf(endpointsChanged.nodeId));
    const [first, ...others] = endpointsChanged.endpoints ?? [];
    if (!first) return { tone: "quiet", parts: [node, " has no endpoint any more"] };
    const more = others.length > 0 ? ` and ${others.length} more` : "";
    return { tone: "quiet", parts: [node, ` is reachable at ${first}${more}`] };
  }
  if (tagsChanged) {
    const node = thing(tagsChanged.nodeId, nameOf(tagsChanged.nodeId));
    const tags = tagsChanged.tags ?? [];
    if (tags.length === 0) return { tone: "change", parts: [actor, " took all tags off ", node] };
    return { tone: "change", parts: [actor, " tagged ", node, ` with ${tags.join(", ")}`] };
  }
  return undefined;
};
