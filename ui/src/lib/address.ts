/** Tests whether an address is in a prefix. Pure. */

const bits = (parts: readonly (string | number)[], radix: number, width: number) =>
  parts.reduce<bigint>((sum, part) => {
    const value = typeof part === "number" ? part : Number.parseInt(part || "0", radix);
    return (sum << BigInt(width)) | BigInt(value);
  }, 0n);

const ipv4Bits = (address: string) => bits(address.split("."), 10, 8);

function ipv6Bits(address: string): bigint {
  // The last 32 bits may be written as an IPv4 address.
  const text = address.replace(/\d+(\.\d+){3}$/, (ipv4) => {
    const value = ipv4Bits(ipv4);
    return `${(value >> 16n).toString(16)}:${(value & 0xffffn).toString(16)}`;
  });
  const [head = "", tail] = text.split("::");
  const [before, after] = [head, tail ?? ""].map((half) => (half ? half.split(":") : [])) as [string[], string[]];
  const zeros = tail === undefined ? [] : new Array<number>(Math.max(0, 8 - before.length - after.length)).fill(0);
  return bits([...before, ...zeros, ...after], 16, 16);
}

const within = (address: bigint, prefix: bigint, length: number, width: number) =>
  address >> BigInt(width - length) === prefix >> BigInt(width - length);

/** Returns false for the other address family, and for "". */
export function addressIsIn(address: string, network: string): boolean {
  const [prefix = "", length = ""] = network.split("/");
  const isIpv6 = prefix.includes(":");
  if (!address || address.includes(":") !== isIpv6) return false;
  const [read, width] = isIpv6 ? [ipv6Bits, 128] : [ipv4Bits, 32];
  return within(read(address), read(prefix), Number(length || width), width);
}

/** The IPv4 range that is four times as large as `cidr`, and contains it. */
export function ipv4Widened(cidr: string): string {
  const [address = "", length = ""] = cidr.split("/");
  const wider = Math.max(0, Number(length) - 2);
  const maskOf = (at: number) => 256 - 2 ** Math.min(8, Math.max(0, 8 * (at + 1) - wider));
  return `${address
    .split(".")
    .map((octet, at) => Number(octet) & maskOf(at))
    .join(".")}/${wider}`;
}
