import { describe, expect, it } from "vitest";
import { configBare, configText } from "./config";
import { keyPairMake } from "./keys";

describe("a device's file", () => {
  it("gets the private key, or the placeholder", () => {
    const file = { beforeKey: "PrivateKey = ", afterKey: "\n", keyPlaceholder: "(key)", fileName: "", peerCount: 0 };
    expect([configText(file, "KEY="), configText(file, undefined)]).toEqual([
      "PrivateKey = KEY=\n",
      "PrivateKey = (key)\n",
    ]);
  });

  it("is scanned without comments and empty lines", () => {
    expect(configBare("# a\n[Interface]\nAddress = 10.0.0.1/24\n\n# b\n[Peer]\n")).toBe(
      "[Interface]\nAddress = 10.0.0.1/24\n[Peer]\n",
    );
  });
});

describe("keyPairMake", () => {
  const bytes = (text: string) => Uint8Array.from(atob(text), (char) => char.charCodeAt(0));

  it("generates the same keys as wg genkey and wg pubkey", async () => {
    const pair = await keyPairMake();
    const secret = bytes(pair?.privateKey ?? "");
    expect(secret).toHaveLength(32);
    expect([(secret[0] ?? 1) & 7, (secret[31] ?? 0) >> 6]).toEqual([0, 1]);
    // The public key is the private key times the base point, 9 (RFC 7748, section 6.1).
    const pkcs8 = Uint8Array.from([...bytes("MC4CAQAwBQYDK2VuBCIEIA=="), ...secret]);
    const key = await crypto.subtle.importKey("pkcs8", pkcs8, "X25519", false, ["deriveBits"]);
    const base = await crypto.subtle.importKey("raw", new Uint8Array(32).fill(9, 0, 1), "X25519", true, []);
    const half = await crypto.subtle.deriveBits({ name: "X25519", public: base }, key, 256);
    expect(new Uint8Array(half)).toEqual(bytes(pair?.publicKey ?? ""));
  });
});
