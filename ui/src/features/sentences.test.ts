import { describe, expect, it } from "vitest";
import type { LogEvent } from "../api/types";
import { CVLAN_ID, cvlanCreated, event, nodeCreated, nodeDeleted, TENANT_ID } from "./fixtures";
import { eventSentence } from "./registry";
import { sentenceText } from "./sentence";

const NAMES: Record<string, string> = {
  [TENANT_ID]: "acme",
  [CVLAN_ID]: "prod",
  "node-1": "web",
  "token-1": "laptops",
  "user-2": "bob",
  "key-1": "ci",
  "7": "m2",
};
const nameOf = (id: string) => NAMES[id] ?? id.slice(0, 8);
const system = { actor: { kind: "system", id: "", name: "" } };
const user = (body: Record<string, unknown>) => event(1, { user: body });

describe("eventSentence", () => {
  it.each<[string, string, LogEvent]>([
    [
      "ada created tenant acme (Acme Inc.)",
      "add",
      event(1, { tenant: { created: { tenantId: TENANT_ID, slug: "acme", name: "Acme Inc." } } }),
    ],
    ["ada created tenant acme", "add", event(1, { tenant: { created: { tenantId: TENANT_ID, slug: "acme" } } })],
    [
      "ada renamed tenant acme to “Acme”",
      "change",
      event(1, { tenant: { updated: { tenantId: TENANT_ID, name: "Acme" } } }),
    ],
    ["ada deleted tenant acme", "remove", event(1, { tenant: { deleted: { tenantId: TENANT_ID } } })],
    ["ada created network office, 10.0.0.0/24", "add", cvlanCreated(1, "c2", "office")],
    [
      "ada created network x, 10.0.0.0/24 and fd00::/64",
      "add",
      event(1, { cvlan: { created: { cvlanId: "c", name: "x", ipv4Cidr: "10.0.0.0/24", ipv6Cidr: "fd00::/64" } } }),
    ],
    ["ada renamed a network to live", "change", event(1, { cvlan: { updated: { cvlanId: CVLAN_ID, name: "live" } } })],
    ["ada deleted network prod", "remove", event(1, { cvlan: { deleted: { cvlanId: CVLAN_ID } } })],
    ["ada added device printer to prod as 10.0.0.2", "add", nodeCreated(1, "printer")],
    [
      "web joined prod as 10.0.0.2",
      "add",
      {
        ...nodeCreated(1, "node-1", { name: "web", enrolment: { tokenId: "token-1" } }),
        actor: { kind: "token", id: "token-1", name: "" },
      },
    ],
    ["ada renamed a machine to www", "change", event(1, { node: { updated: { nodeId: "node-1", name: "www" } } })],
    [
      "ada changed the description of web",
      "change",
      event(1, { node: { updated: { nodeId: "node-1", description: "" } } }),
    ],
    [
      "ada renamed a machine to www, disabled it and changed its description",
      "change",
      event(1, { node: { updated: { nodeId: "node-1", name: "www", status: "disabled", description: "Shop" } } }),
    ],
    ["ada disabled web", "change", event(1, { node: { updated: { nodeId: "node-1", status: "disabled" } } })],
    ["ada enabled web", "change", event(1, { node: { updated: { nodeId: "node-1", status: "active" } } })],
    ["ada set web to pending", "change", event(1, { node: { updated: { nodeId: "node-1", status: "pending" } } })],
    ["ada deleted machine web", "remove", nodeDeleted(1, "node-1")],
    [
      "web is reachable at 192.0.2.1:1 and 2 more",
      "quiet",
      event(1, { node: { endpointsChanged: { nodeId: "node-1", endpoints: ["192.0.2.1:1", "b", "c"] } } }),
    ],
    [
      "ada tagged web with db, eu",
      "change",
      event(1, { node: { tagsChanged: { nodeId: "node-1", tags: ["db", "eu"] } } }),
    ],
    ["ada took all tags off web", "change", event(1, { node: { tagsChanged: { nodeId: "node-1" } } })],
    ["web has no endpoint any more", "quiet", event(1, { node: { endpointsChanged: { nodeId: "node-1" } } })],
    [
      "ada made a token for one machine in prod",
      "add",
      event(1, { token: { created: { tokenId: "t", cvlanId: CVLAN_ID } } }),
    ],
    [
      "ada made a token for 5 machines in prod (laptops)",
      "add",
      event(1, { token: { created: { tokenId: "t", cvlanId: CVLAN_ID, maxUses: 5, note: "laptops" } } }),
    ],
    ["ada revoked token laptops", "remove", event(1, { token: { deleted: { tokenId: "token-1" } } })],
    [
      "ada created user bob with the role member",
      "add",
      user({ created: { userId: "user-2", name: "bob", role: "member" } }),
    ],
    ["ada changed the password of bob", "change", user({ passwordChanged: { userId: "user-2" } })],
    ["ada changed their own password", "change", user({ passwordChanged: { userId: "user-1" } })],
    ["ada changed the role of bob to auditor", "change", user({ roleChanged: { userId: "user-2", role: "auditor" } })],
    ["ada changed their own role to auditor", "change", user({ roleChanged: { userId: "user-1", role: "auditor" } })],
    ["ada logged out", "quiet", user({ sessionEnded: { userId: "user-1", sessionId: "s" } })],
    ["ada deleted user bob", "remove", user({ deleted: { userId: "user-2" } })],
    [
      "ada created API key ci with the role member",
      "add",
      event(1, { apiKey: { created: { apiKeyId: "key-1", name: "ci", role: "member" } } }),
    ],
    ["ada deleted API key ci", "remove", event(1, { apiKey: { deleted: { apiKeyId: "key-1" } } })],
    ["API key ci was used", "quiet", event(1, { apiKey: { used: { apiKeyIds: ["key-1"] } } }, system)],
    ["API keys ci and k2 were used", "quiet", event(1, { apiKey: { used: { apiKeyIds: ["key-1", "k2"] } } }, system)],
    [
      "API key ci deleted machine web",
      "remove",
      { ...nodeDeleted(1, "node-1"), actor: { kind: "api_key", id: "key-1", name: "ci" } },
    ],
    ["This log begins: the cluster was bootstrapped", "add", event(1, { system: { bootstrapped: {} } }, system)],
    ["The cluster opened a checkpoint", "quiet", event(1, { system: { checkpointOpened: {} } }, system)],
    [
      "Every replica agrees at 7: state 01020304",
      "quiet",
      event(1, { system: { checkpointed: { seq: "7", digest: "AQIDBAU=" } } }, system),
    ],
    [
      "A new cluster was forced: m2 continues alone, 2 members were given up",
      "remove",
      event(1, { system: { epochBegun: { memberId: "7", removed: ["1", "9"] } } }, system),
    ],
    [
      "History before event 90 is not kept any longer",
      "remove",
      event(1, { system: { historyTrimmed: { firstSeq: "90" } } }, system),
    ],
    [
      "Every member was upgraded: the log is at feature level 2",
      "change",
      event(1, { system: { featureLevelRaised: { level: 2 } } }, system),
    ],
    [
      "ada set the log's time, which was ahead, back to the clock's",
      "change",
      event(1, { system: { timeSetBack: { to: "2026-12-22T03:00:00Z" } } }),
    ],
    ["ada replaced the certificate authority", "change", event(1, { system: { caReplaced: {} } })],
    [
      "ada replaced the cluster key, which seals the log's secrets. All people have to log in again",
      "change",
      event(1, { system: { clusterKeyReplaced: {} } }),
    ],
    [
      "ada retired the former certificate authority, though 2 needed it",
      "remove",
      event(1, { system: { caRetired: { lost: 2 } } }),
    ],
    [
      "The cluster sends machines to https://a, https://b",
      "change",
      event(1, { system: { advertisementChanged: { nodeUrls: ["https://a", "https://b"] } } }, system),
    ],
    [
      "Member m2 sends machines to https://c",
      "change",
      event(1, { system: { advertisementChanged: { nodeUrls: ["https://c"], memberId: "7" } } }, system),
    ],
    [
      "ada changed access rules dba, old",
      "change",
      event(1, { policy: { changed: { added: [{ number: 2, rule: { name: "dba" } }], ended: [{ name: "old" }] } } }),
    ],
    ["ada confirmed the access rules", "change", event(1, { policy: { changed: { trialEnd: "kept" } } })],
    [
      "The cluster took back the change of access rules old",
      "change",
      event(1, { policy: { changed: { ended: [{ name: "old" }], trialEnd: "taken_back" } } }, system),
    ],
    [
      "ada changed the tests or services of the access rules",
      "change",
      event(1, { policy: { changed: { tests: { items: [] } } } }),
    ],
    [
      "ada changed the subnets of the access rules",
      "change",
      event(1, { policy: { changed: { subnets: { items: [] } } } }),
    ],
    [
      "ada changed the access rules (routers: separate)",
      "change",
      event(1, { policy: { changed: { routers: "separate" } } }),
    ],
    ["ada admitted member m2", "add", event(1, { member: { admitted: { memberId: "7", name: "m2" } } })],
    [
      "Member m2 joined at 192.0.2.7:8445",
      "add",
      event(1, { member: { joined: { memberId: "7", address: "192.0.2.7:8445" } } }, system),
    ],
    ["ada removed member m2", "remove", event(1, { member: { removed: { memberId: "7" } } })],
    ["ada admitted vrouter edge1", "add", event(1, { vrouter: { admitted: { vrouterId: "v", name: "edge1" } } })],
    [
      "Vrouter v joined at gw.example:51820",
      "add",
      event(1, { vrouter: { joined: { vrouterId: "v", endpoint: "gw.example:51820" } } }),
    ],
    [
      "Vrouter v is at 192.0.2.1:51820",
      "change",
      event(1, { vrouter: { updated: { vrouterId: "v", endpoint: "192.0.2.1:51820" } } }),
    ],
    ["ada removed vrouter v", "remove", event(1, { vrouter: { removed: { vrouterId: "v" } } })],
    ["ada gave prod a gateway", "add", event(1, { gateway: { set: { cvlanId: CVLAN_ID, vrouterIds: ["v"] } } })],
    ["The gateway of prod is ready", "add", event(1, { gateway: { keyed: { cvlanId: CVLAN_ID, nodeId: "n" } } })],
    [
      "Vrouter v can take over the gateway of prod",
      "add",
      event(1, { gateway: { sealed: { cvlanId: CVLAN_ID, vrouterId: "v" } } }),
    ],
    [
      "The gateway of prod moved to vrouter v; the other vrouter is silent",
      "change",
      event(1, { gateway: { moved: { cvlanId: CVLAN_ID, vrouterId: "v", reason: "silent" } } }),
    ],
    ["ada drained vrouter v", "change", event(1, { vrouter: { drained: { vrouterId: "v", draining: true } } })],
    ["ada let gateways return to vrouter v", "change", event(1, { vrouter: { drained: { vrouterId: "v" } } })],
    ["ada took the gateway of prod away", "remove", event(1, { gateway: { unset: { cvlanId: CVLAN_ID } } })],
    [
      "ada had web go through the gateway",
      "change",
      event(1, { node: { updated: { nodeId: "node-1", throughGateway: true } } }),
    ],
    [
      "ada had web reach the internet through gw",
      "change",
      event(1, { node: { updated: { nodeId: "node-1", exitId: "gw" } } }),
    ],
    ["ada: node moved", "change", event(1, { node: { moved: { nodeId: "node-1" } } })],
    ["ada: ?", "change", event(1, { weather: { changed: {} } })],
    [
      "unknownx deleted machine web",
      "remove",
      { ...nodeDeleted(1, "node-1"), actor: { kind: "user", id: "unknownxyz", name: "" } },
    ],
  ])("%s", (text, tone, change) => {
    const sentence = eventSentence(change, nameOf);
    expect(sentenceText(sentence)).toBe(text);
    expect(sentence.tone).toBe(tone);
  });
});
