import type { AttestationType } from "./attestation.ts";

/** Events about attestations, rejected states and the beacon registry, for the metrics. */
export type BeaconObservation =
  /** This node received a request for an attestation, and signed or refused it. */
  | { kind: "answered"; type: AttestationType | "unknown"; result: "signed" | "refused" }
  /** This node requested and verified an attestation. */
  | { kind: "asked"; type: AttestationType; result: "verified" | "refused"; latencyMs: number }
  /**
   * A node's state failed verification. `via` is how it was received: in a gossip event, from the node itself, or relayed by
   * another node.
   */
  | { kind: "state-refused"; via: "event" | "owner" | "relay" }
  /** The connection to the external beacon registry was established or lost. */
  | { kind: "registry"; isConnected: boolean };
