/** Posts flow reports for the servers of company.mjs, with the certificates that their agents enrolled with. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createPrivateKey, randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:https";
import { text } from "node:stream/consumers";
import { RULES, servers } from "./company.mjs";
import { api, controller } from "./stage.mjs";

/** Source, destination, TCP port, connections, and the rule that allowed them. Without a rule they were denied. */
export const WORKDAY = [
  ["web", "db", 5432, 1840, "web-to-db"],
  ["anns-macbook", "web", 443, 412, "staff-to-web"],
  ["anns-iphone", "web", 443, 57, "staff-to-web"],
  ["bobs-thinkpad", "web", 443, 960, "staff-to-web"],
  ["carlas-pixel", "web", 443, 230, "staff-to-web"],
  ["anns-macbook", "nas", 445, 35, "staff-to-files"],
  ["bobs-thinkpad", "nas", 445, 140, "staff-to-files"],
  ["anns-macbook", "web", 22, 9, "ssh"],
  ["anns-macbook", "db", 22, 4, "ssh"],
  ["bobs-thinkpad", "db", 5432, 12],
];

const HOUR_MS = 3_600_000;
const TCP = 6;
/** The rule `within-cvlan` had the number before. */
const FIRST_RULE_NUMBER = 2;
/** The key of field 1 as a fixed64. */
const RUN_KEY = Buffer.of(0x09);

const varint = (value) => (value < 128 ? [value] : [(value % 128) + 128, ...varint(Math.floor(value / 128))]);

/** A protobuf field with a number or bytes. */
const field = (number, value) =>
  Buffer.from(
    Buffer.isBuffer(value) ? [number * 8 + 2, ...varint(value.length), ...value] : [number * 8, ...varint(value)],
  );

/** A FlowRecord of proto/cvlan/v1/observation.proto. */
function recordEncode([from, to, port, connections, rule], ids, second) {
  const end = (name) => Buffer.from(`01${ids.get(name).replaceAll("-", "")}`, "hex");
  const verdict = rule ? [0, FIRST_RULE_NUMBER + RULES.findIndex(({ name }) => name === rule)] : [1, 0];
  const counters = (rule ? [1, 20, 3_000, 40, 47_000] : [1, 1, 60, 0, 0]).map((each) => each * connections);
  const values = [end(from), end(to), TCP, port, ...verdict, ...counters, second, second];
  return Buffer.concat(values.map((value, at) => field(at + 1, value)));
}

/** Node.js 20 cannot read SQLite. */
const IDENTITY_SCRIPT = `import json, sqlite3, sys
print(json.dumps(sqlite3.connect(sys.argv[1]).execute("SELECT certificate, hex(device_key) FROM identity").fetchone()))`;

async function batchPost({ stateFile }, batch) {
  const [cert, der] = JSON.parse(execFileSync("python3", ["-c", IDENTITY_SCRIPT, stateFile]));
  const key = createPrivateKey({ key: Buffer.from(der, "hex"), format: "der", type: "pkcs8" });
  const sent = request(`${controller.agentUrl}client/flows`, {
    method: "POST",
    headers: { "content-type": "application/x-protobuf" },
    agent: false,
    ca: readFileSync(controller.caFile),
    cert,
    key: key.export({ format: "pem", type: "pkcs8" }),
  });
  const [response] = await once(sent.end(batch), "response");
  assert.equal(response.statusCode, 204, await text(response));
}

/** Each destination reports its conversations, as of now. */
export async function flowsReport(conversations) {
  const ids = new Map((await api("GET", "/tenants/main/nodes")).items.map(({ name, id }) => [name, id]));
  for (const name of new Set(conversations.map(([, to]) => to))) {
    const now = Date.now();
    const second = Math.floor((now % HOUR_MS) / 1000);
    const records = conversations
      .filter(([, to]) => to === name)
      .map((each) => field(3, recordEncode(each, ids, second)));
    const report = Buffer.concat([RUN_KEY, randomBytes(8), field(2, Math.floor(now / HOUR_MS)), ...records]);
    await batchPost(servers.get(name), Buffer.concat([field(1, report), field(2, now)]));
  }
}
