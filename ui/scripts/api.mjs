/**
 * Prints src/gen/api.ts: the operations of docs/openapi.json, and the default values of their responses.
 * The argument is the directory with the types from proto/, which the output imports.
 */
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";

/**
 * @typedef {{ $ref?: string, type?: string | string[], pattern?: string, enum?: string[], items?: Schema }} Schema
 * @typedef {{ properties?: Record<string, Schema> }} Message
 * @typedef {{ $ref?: string, name: string, in: string, required?: boolean, schema: Schema }} Parameter
 * @typedef {{ content?: Record<string, { schema: Schema }> }} Payload
 * @typedef {object} Declaration
 * @property {string} operationId
 * @property {string} summary
 * @property {Parameter[]} [parameters]
 * @property {Payload} [requestBody]
 * @property {Record<string, Payload>} responses
 * @typedef {Declaration & { method: string, path: string }} Operation
 * @typedef {object} OpenApi
 * @property {Record<string, Record<string, Declaration>>} paths
 * @property {{ schemas: Record<string, Message>, parameters: Record<string, Parameter> }} components
 */

/**
 * The fields whose default is not the zero value. It applies if an earlier controller omits the field.
 * @type {Record<string, Record<string, unknown>>}
 */
const OVERRIDES = {
  LogVerification: { fromSeq: "1" },
  Node: { status: "active" },
  Policy: { enforced: true },
  PolicyCheck: { enforced: true },
  PolicyExplanation: { enforced: true },
  PolicyPreview: { enforced: true },
  Token: { maxUses: 1, status: "active" },
  Webhook: { offlineAfterSeconds: 120 },
};

/** The web UI shows the JSON of an event as it was sent, so an event gets no defaults. */
const VERBATIM = "Event";

/** The session adds `at` to every read, and the web UI keeps the default consistency. */
const IMPLICIT_PARAMETERS = ["at", "consistency"];

/** @type {Record<string, string>} */
const ZERO_VALUES = { string: '""', boolean: "false", integer: "0", number: "0", array: "[]", object: "{}" };

/**
 * An integer may be a string, because messages have 64-bit integers in that form.
 * @type {Record<string, string>}
 */
const PARAMETER_TYPES = { string: "string", boolean: "boolean", integer: "number | string" };

const OPERATION_TYPE = `export interface Operation<Params, Body, Reply> {
  method: "GET" | "POST" | "PUT" | "PATCH" | "DELETE";
  path: string;
  /** An empty tenant selects the cluster-wide twin, whose path lacks the tenant. */
  hasTwin?: true;
  defaults?: Reply;
  itemDefaults?: object;
  /** Never set. */
  types?: { params: Params; body: Body };
}`;

const typesDirectory = join(process.argv[2] ?? "", "cvlan/v1");

/** @type {OpenApi} */
const openapi = JSON.parse(readFileSync(new URL("../../docs/openapi.json", import.meta.url), "utf8"));
const { schemas, parameters: sharedParameters } = openapi.components;

/** @type {Operation[]} */
const operations = Object.entries(openapi.paths).flatMap(([path, methods]) =>
  Object.entries(methods).map(([method, declaration]) => ({ ...declaration, path, method: method.toUpperCase() })),
);

/** @param {string} file */
function readInterfaces(file) {
  const text = readFileSync(join(typesDirectory, file), "utf8");
  const found = [...text.matchAll(/^export interface (\w+) \{$(.*?)^\}/gms)];
  return found.map(([, name = "", fields = ""]) => ({ name, fields, module: file.replace(".ts", "") }));
}

const interfaces = readdirSync(typesDirectory).sort().flatMap(readInterfaces);

/** @param {{ $ref?: string } | undefined} reference */
const nameOf = (reference) => reference?.$ref?.split("/").at(-1);

/** @param {string} message */
const constantOf = (message) => message.replace(/([a-z])([A-Z])/g, "$1_$2").toUpperCase();

/** @param {Payload | undefined} payload */
const messageOf = (payload) => nameOf(payload?.content?.["application/json"]?.schema);

/** @param {Operation} operation */
const replyOf = ({ responses }) => messageOf(responses[200] ?? responses[201]);

/** @param {Operation} operation */
const isTwin = ({ operationId }) => operationId.startsWith("global");

/** @param {Operation} operation */
const hasTwin = ({ method, path }) =>
  operations.some((other) => isTwin(other) && other.method === method && `/tenants/{tenant}${other.path}` === path);

/**
 * Adds a message, and all that it contains, to `found`.
 * @param {string | undefined} message
 * @param {Set<string>} found
 */
function collectMessages(message, found) {
  if (!message || message === VERBATIM || found.has(message)) return;

  found.add(message);
  for (const field of Object.values(schemas[message]?.properties ?? {})) {
    collectMessages(nameOf(field.items ?? field), found);
  }
}

/**
 * @param {string} message
 * @param {string} field
 * @param {string} type The field's type in TypeScript.
 */
function renderDefault(message, field, type) {
  const override = OVERRIDES[message]?.[field];
  if (override !== undefined) return JSON.stringify(override);
  // The generated type is wrong: `bytes` are base64 in JSON.
  if (type === "Uint8Array") return '"" as never';

  const schema = schemas[message]?.properties?.[field];
  // Only 64-bit integers have a pattern.
  if (schema?.pattern) return '"0"';
  // A field of a request is also nullable.
  return ZERO_VALUES[[schema?.type].flat()[0] ?? ""];
}

/**
 * The interface says which fields are always present. The schema does not, if the message is also part of a request.
 * @param {string} message
 */
function renderDefaults(message) {
  const fields = interfaces.find(({ name }) => name === message)?.fields ?? "";
  const present = [...fields.matchAll(/^ {2}(\w+): (.*);$/gm)];
  const values = present.map(([, field = "", type = ""]) => `${field}: ${renderDefault(message, field, type)}`);
  return `export const ${constantOf(message)}: ${message} = { ${values.join(", ")} };`;
}

/** @param {Operation} operation */
function renderParams({ parameters = [] }) {
  const fields = parameters
    .map((parameter) => sharedParameters[nameOf(parameter) ?? ""] ?? parameter)
    .filter((parameter) => parameter.in !== "header" && !IMPLICIT_PARAMETERS.includes(parameter.name))
    .map(({ name, required, schema }) => {
      const type = schema.enum?.map((value) => `"${value}"`).join(" | ") ?? PARAMETER_TYPES[String(schema.type)];
      return `${name}${required ? "" : "?"}: ${type}`;
    });

  return fields.length > 0 ? `{ ${fields.join("; ")} }` : "object";
}

/** @param {Operation} operation */
function renderOperation(operation) {
  const { operationId, summary, method, path, requestBody } = operation;
  const reply = replyOf(operation);
  const item = nameOf(schemas[reply ?? ""]?.properties?.items?.items);

  const fields = [`method: "${method}"`, `path: "${path}"`];
  if (hasTwin(operation)) fields.push("hasTwin: true");
  if (reply) fields.push(`defaults: ${constantOf(reply)}`);
  if (item && item !== VERBATIM) fields.push(`itemDefaults: ${constantOf(item)}`);

  const type = `Operation<${renderParams(operation)}, ${messageOf(requestBody) ?? "never"}, ${reply ?? "unknown"}>`;
  return `/** ${summary} */\nexport const ${operationId}: ${type} =\n  { ${fields.join(", ")} };`;
}

/** @param {Set<string | undefined>} messages */
function renderImports(messages) {
  const used = interfaces.filter(({ name }) => messages.has(name));
  return used.map(({ name, module }) => `import type { ${name} } from "./cvlan/v1/${module}";`);
}

const called = operations.filter((operation) => !isTwin(operation));
const requests = called.map(({ requestBody }) => messageOf(requestBody));

/** @type {Set<string>} */
const replies = new Set();
for (const operation of called) collectMessages(replyOf(operation), replies);

const sections = [
  "// Generated by `make gen` from docs/openapi.json. DO NOT EDIT.",
  renderImports(new Set([...requests, ...replies])).join("\n"),
  OPERATION_TYPE,
  [...replies].sort().map(renderDefaults).join("\n"),
  ...called.map(renderOperation),
];
console.log(sections.join("\n\n"));
