import type { Route } from "../../gen/cvlan/v1/route";
import type { Tone } from "../../kit/state";
import type { Carrier } from "./carriers";

/** A way into a network or out of it, with what would happen if its carrier failed. */
export interface Way {
  key: string;
  cvlanId: string;
  /** What people call it; the address range if it has no name. */
  name: string;
  /** The network, or the gateway's endpoint. */
  place: string;
  /** What it leads to or comes from: 341 devices, Berlin. */
  end: string;
  tone: Tone;
  text: string;
  /** What to do, as the controller says it. */
  remedy: string;
  /** Carriers that could take over stand in the order in which they would. */
  carriers: readonly Carrier[];
  /** What happens if nothing is active: 3 devices lose connectivity. */
  loss: string;
  /** What does not follow to the next carrier, if anything. */
  left: string;
  /** Machines do not take over an exit from each other. */
  isExit: boolean;
  /** A machine offers it, and somebody has to approve that. */
  offer?: Route;
  /** The first route of a way out. */
  route?: Route;
}
