/**
 * Simulates a Tailscale app of any operating system. It logs in and stays connected to the controller, but has no
 * tunnel. nodes/apps/src/noise.rs describes the transport.
 */
import assert from "node:assert/strict";
import {
  createCipheriv,
  createDecipheriv,
  createHash,
  createHmac,
  createPublicKey,
  diffieHellman,
  generateKeyPairSync,
  randomBytes,
} from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect } from "node:http2";
import { request } from "node:https";
import { Duplex } from "node:stream";
import { json } from "node:stream/consumers";

const CAPABILITY = 142;
const [INITIATION, RECORD] = [1, 4];
const [HEADER_BYTES, TAG_BYTES, KEY_BYTES, PLAINTEXT_MAX] = [3, 16, 32, 4_077];
const EMPTY = Buffer.alloc(0);

const uint16 = (value) => Buffer.of(value >> 8, value & 255);
const message = (kind, payload) => Buffer.concat([Buffer.of(kind), uint16(payload.length), payload]);
const blake2s = (...parts) => createHash("blake2s256").update(Buffer.concat(parts)).digest();
const hmac = (key, ...parts) => createHmac("blake2s256", key).update(Buffer.concat(parts)).digest();
const publicBytes = ({ publicKey }) => Buffer.from(publicKey.export({ format: "jwk" }).x, "base64url");

function hkdf(chainingKey, material) {
  const key = hmac(chainingKey, material);
  const first = hmac(key, Buffer.of(1));
  return [first, hmac(key, first, Buffer.of(2))];
}

function dh({ privateKey }, remote) {
  const key = { kty: "OKP", crv: "X25519", x: remote.toString("base64url") };
  return diffieHellman({ privateKey, publicKey: createPublicKey({ key, format: "jwk" }) });
}

function chacha(create, key, counter) {
  const nonce = Buffer.alloc(12);
  nonce.writeUInt32BE(counter, 8);
  return create("chacha20-poly1305", key, nonce, { authTagLength: TAG_BYTES });
}

function seal(key, counter, plaintext, associated = EMPTY) {
  const cipher = chacha(createCipheriv, key, counter).setAAD(associated);
  return Buffer.concat([cipher.update(plaintext), cipher.final(), cipher.getAuthTag()]);
}

function open(key, counter, sealed) {
  const cipher = chacha(createDecipheriv, key, counter).setAuthTag(sealed.subarray(-TAG_BYTES));
  return Buffer.concat([cipher.update(sealed.subarray(0, -TAG_BYTES)), cipher.final()]);
}

/** Noise IK. `finish` takes the server's response, and returns the keys for sending and receiving. */
function handshakeStart(serverKey) {
  const [machine, ephemeral] = [generateKeyPairSync("x25519"), generateKeyPairSync("x25519")];
  let chainingKey = blake2s(Buffer.from("Noise_IK_25519_ChaChaPoly_BLAKE2s"));
  const prologue = Buffer.from(`Tailscale Control Protocol v${CAPABILITY}`);
  let hash = [prologue, serverKey, publicBytes(ephemeral)].reduce((before, part) => blake2s(before, part), chainingKey);
  const mixKey = (pair, remote) => {
    const [next, key] = hkdf(chainingKey, dh(pair, remote));
    chainingKey = next;
    return key;
  };
  const encrypt = (pair, plaintext) => {
    const sealed = seal(mixKey(pair, serverKey), 0, plaintext, hash);
    hash = blake2s(hash, sealed);
    return sealed;
  };

  const payload = [publicBytes(ephemeral), encrypt(ephemeral, publicBytes(machine)), encrypt(machine, EMPTY)];
  return {
    initiation: Buffer.concat([uint16(CAPABILITY), message(INITIATION, Buffer.concat(payload))]),
    finish: (response) => {
      for (const pair of [ephemeral, machine]) mixKey(pair, response.subarray(0, KEY_BYTES));
      return hkdf(chainingKey, EMPTY);
    },
  };
}

/** The payloads of the messages on a socket. */
async function* payloads(socket, head) {
  let received = head;
  const chunks = socket[Symbol.asyncIterator]();
  for (;;) {
    const end = received.length < HEADER_BYTES ? Infinity : HEADER_BYTES + received.readUInt16BE(1);
    if (end <= received.length) {
      yield received.subarray(HEADER_BYTES, end);
      received = received.subarray(end);
      continue;
    }
    const { value, done } = await chunks.next();
    if (done) return;
    received = Buffer.concat([received, value]);
  }
}

/** Returns the socket, and the plaintext stream inside it. */
async function noiseConnect({ url, caFile }) {
  const ca = readFileSync(caFile);
  const [response] = await once(request(`${url}key?v=${CAPABILITY}`, { ca }).end(), "response");
  const { initiation, finish } = handshakeStart(Buffer.from((await json(response)).publicKey.split(":")[1], "hex"));
  const headers = {
    connection: "upgrade",
    upgrade: "tailscale-control-protocol",
    "x-tailscale-handshake": initiation.toString("base64"),
  };
  const upgrade = request(`${url}ts2021`, { method: "POST", ca, headers }).end();
  upgrade.on("response", ({ statusCode }) => upgrade.destroy(new Error(`the upgrade failed with ${statusCode}`)));
  const [, socket, head] = await once(upgrade, "upgrade");

  const incoming = payloads(socket, head);
  const [sendKey, receiveKey] = finish((await incoming.next()).value);
  let [sent, opened] = [0, 0];
  const stream = new Duplex({
    read() {
      incoming.next().then(
        ({ value }) => this.push(value ? open(receiveKey, opened++, value) : null),
        () => this.destroy(),
      );
    },
    write(chunk, _, done) {
      for (let at = 0; at < chunk.length; at += PLAINTEXT_MAX) {
        socket.write(message(RECORD, seal(sendKey, sent++, chunk.subarray(at, at + PLAINTEXT_MAX))));
      }
      done();
    },
  });
  return { socket, stream };
}

/** `confirm` gets the ticket of the login link, and has to confirm it as a user. */
export async function appStart(controller, { hostname, os, version = "1.102.5" }, confirm) {
  const { socket, stream } = await noiseConnect(controller);
  const session = connect(controller.url.replace("https", "http"), { createConnection: () => stream });
  const app = {
    Version: CAPABILITY,
    NodeKey: `nodekey:${publicBytes(generateKeyPairSync("x25519")).toString("hex")}`,
    Hostinfo: { Hostname: hostname, OS: os, IPNVersion: version },
  };
  const post = (path, body) =>
    session.request({ ":method": "POST", ":path": `/machine/${path}` }).end(JSON.stringify({ ...app, ...body }));

  const { AuthURL } = await json(post("register"));
  await confirm(new URLSearchParams(AuthURL.split("?")[1]).get("ticket"));
  assert.ifError((await json(post("register", { Followup: AuthURL }))).Error || undefined);

  const map = post("map", { Stream: true, DiscoKey: `discokey:${randomBytes(KEY_BYTES).toString("hex")}` });
  await once(map, "data");
  // The controller may end first.
  for (const each of [session, map]) each.on("error", () => {});
  return {
    stop: () => {
      session.destroy();
      socket.destroy();
    },
  };
}
