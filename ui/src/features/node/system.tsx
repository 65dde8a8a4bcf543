/** A node's operating system, and the software with which it connects. */
import type { Node } from "../../api/types";
import { Icon, type IconName } from "../../kit/icon";
import { isDevice } from "./state";

export interface NodeSystem {
  icon: IconName;
  name: string;
}

/** Agents report "Linux 6.1.0-18-amd64", and apps "linux" or "iOS". */
const SYSTEMS: readonly (NodeSystem & { pattern: RegExp })[] = [
  { pattern: /^linux/i, icon: "linux", name: "Linux" },
  { pattern: /^windows/i, icon: "windows", name: "Windows" },
  { pattern: /^macos/i, icon: "apple", name: "macOS" },
  { pattern: /^ios/i, icon: "apple", name: "iOS" },
  { pattern: /^android/i, icon: "android", name: "Android" },
];

export function systemNamed(os: string): NodeSystem {
  const known = SYSTEMS.find(({ pattern }) => pattern.test(os));
  return known ? { icon: known.icon, name: os.replace(known.pattern, known.name) } : { icon: "laptop", name: os };
}

export const DEVICE_SYSTEM: NodeSystem = { icon: "device", name: "WireGuard" };

export function systemOf(node: Node): NodeSystem {
  if (node.gateway) return { icon: "vrouters", name: "Gateway" };
  return isDevice(node) && !node.os ? DEVICE_SYSTEM : systemNamed(node.os);
}

export const SystemTile = ({ icon }: Pick<NodeSystem, "icon">) => (
  <span className="grid size-8.5 shrink-0 place-items-center rounded-lg bg-raised text-muted">
    <Icon name={icon} className="size-5" />
  </span>
);
