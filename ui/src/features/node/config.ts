/** A device's WireGuard file. The controller renders it, and the private key never leaves the browser. */
import type { DeviceFile } from "../../gen/cvlan/v1/node";

/** `privateKey` is undefined if only the device has it. */
export const configText = ({ beforeKey, keyPlaceholder, afterKey }: DeviceFile, privateKey: string | undefined) =>
  `${beforeKey}${privateKey ?? keyPlaceholder}${afterKey}`;

/** Without comments and empty lines: a smaller QR code is easier to scan. */
export const configBare = (config: string) => config.replace(/^(#.*)?\n/gm, "");

/** What the device cannot use: a DNS server where resolvconf is missing, IPv6 where it is off. */
export interface Without {
  dns: boolean;
  ipv6: boolean;
}

export const WITHOUT_DNS = "The device keeps its own DNS servers, and does not resolve this network's machines.";
