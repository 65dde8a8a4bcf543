import { useEffect, useState } from "react";

/** Base64, as in wg(8). */
export interface KeyPair {
  privateKey: string;
  publicKey: string;
}

const base64 = (bytes: Uint8Array) => btoa(String.fromCharCode(...bytes));

/** Clamps a key (RFC 7748, section 5), as `wg genkey` does. Browsers do not, and some devices need it. */
const clamped = (key: Uint8Array) =>
  key.map((byte, at) => (at === 0 ? byte & 248 : at === key.length - 1 ? (byte & 127) | 64 : byte));

/** Returns undefined in an old browser or over plain HTTP. */
export async function keyPairMake(): Promise<KeyPair | undefined> {
  try {
    const pair = (await crypto.subtle.generateKey("X25519", true, ["deriveBits"])) as CryptoKeyPair;
    // PKCS #8 of this curve ends with the key (RFC 8410).
    const secret = new Uint8Array(await crypto.subtle.exportKey("pkcs8", pair.privateKey)).slice(-32);
    const open = new Uint8Array(await crypto.subtle.exportKey("raw", pair.publicKey));
    return { privateKey: base64(clamped(secret)), publicKey: base64(open) };
  } catch {
    return undefined;
  }
}

/** The pair is stable, so that a retry is the same request. Null if this browser cannot generate keys. */
export function useKeyPair(): KeyPair | null | undefined {
  const [pair, setPair] = useState<KeyPair | null>();
  useEffect(() => void keyPairMake().then((created) => setPair(created ?? null)), []);
  return pair;
}
