import type { Route } from "../../gen/cvlan/v1/route";
import type { Tone } from "../../kit/state";
import type { Hop } from "./hops";

/** A path into or out of a network, with its failover behaviour. */
export interface Path {
  key: string;
  cvlanId: string;
  /** The display name; may be empty. */
  name: string;
  /** The route's prefix, or the gateway's endpoint. */
  target: string;
  /** The label of the far end: 341 devices, Berlin. */
  end: string;
  tone: Tone;
  text: string;
  /** The controller's remedy. */
  remedy: string;
  /** Standby hops are in failover order. */
  hops: readonly Hop[];
  /** What happens if nothing is active: 3 devices lose connectivity. */
  loss: string;
  /** What does not fail over, if anything. */
  left: string;
  /** Exit nodes do not fail over. */
  isExit: boolean;
  /** An advertised route that is awaiting approval. */
  offer?: Route;
  /** The first route of an egress path. */
  route?: Route;
}
