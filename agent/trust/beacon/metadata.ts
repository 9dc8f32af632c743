import { create } from "@bufbuild/protobuf";
import {
  type BeaconMetadata,
  BeaconMetadataSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { canonicalBytes } from "../../../runtime/lib/json.ts";
import { isSameBytes, type NodeIdentity } from "./identity.ts";
import type { LineMetrics } from "./line_quality.ts";

/** Values in a beacon, the signed measurements that a node publishes about itself. */
export interface BeaconStatus extends LineMetrics {
  capabilities: readonly string[];
  queueDepth: number;
  pricePerGb: number;
  /** Reputation of this node according to other nodes, 0 to 1. */
  reputation: number;
  /** Initial reputation, set by the operator; 0 to 1. */
  startingReputation: number;
}

/** Precision of the measurements in a beacon: they are rounded to thousandths. */
const UNIT = 1_000;
/**
 * A node signs and publishes its measurements, such as latency, again if one of them changes by this fraction
 * of the published value. The change must also reach {@linkcode ABSOLUTE_STEP}.
 */
const RELATIVE_STEP = 0.5;
/**
 * Minimum absolute change of each measurement after which a node signs and publishes its measurements anew.
 */
const ABSOLUTE_STEP = { latencyMs: 2, jitterMs: 5, packetLoss: 2, queueDepth: 16, reputation: 0.02 };

/**
 * Creates this node's signed beacon. A new beacon is signed only after a significant change, so that an idle
 * cluster sends no updates.
 */
export class BeaconPublisher {
  readonly #identity: NodeIdentity;
  #published: BeaconMetadata | undefined;
  #key: Uint8Array | undefined;

  constructor(identity: NodeIdentity) {
    this.#identity = identity;
  }

  /** Whether the latest beacon (this node's signed status summary) is signed with the node's current key. */
  get isKeyCurrent(): boolean {
    return this.#key !== undefined && isSameBytes(this.#key, this.#identity.publicKey);
  }

  /**
   * Returns this node's beacon, the signed summary of its status, for the given values. Returns the previous
   * beacon if no value has changed significantly.
   */
  publish(status: BeaconStatus, nowMs: number): BeaconMetadata {
    const { nodeId, publicKey } = this.#identity;
    const next = create(BeaconMetadataSchema, {
      beaconNodeId: nodeId,
      timestamp: BigInt(Math.round(nowMs)),
      reputationScore: String(rounded(status.reputation)),
      nodeCapabilities: [...status.capabilities],
      latencyMs: rounded(status.latencyMs ?? 0),
      jitterMs: rounded(status.jitterMs ?? 0),
      packetLoss: rounded(status.packetLossPercent ?? 0),
      queueDepth: status.queueDepth,
      pricePerGb: status.pricePerGb,
      startingReputation: status.startingReputation,
    });
    if (this.#published !== undefined && this.isKeyCurrent && !isWorthPublishing(this.#published, next)) {
      return this.#published;
    }
    next.nodeSignature = this.#identity.sign("hypercore/beacon/1", beaconBytes(next)!);
    this.#key = publicKey;
    return this.#published = next;
  }
}

/**
 * Returns the bytes over which a beacon is signed: the beacon's fields in canonical JSON. Latency, jitter and
 * packet loss are integers in thousandths; price and starting reputation are strings. Returns undefined if a
 * value is invalid, for example negative.
 */
export function beaconBytes(beacon: BeaconMetadata): Uint8Array | undefined {
  const { latencyMs, jitterMs, packetLoss, pricePerGb, startingReputation } = beacon;
  for (const value of [latencyMs, jitterMs, packetLoss]) {
    if (!(value >= 0) || rounded(value) !== value || Object.is(value, -0)) return undefined;
  }
  for (const value of [pricePerGb, startingReputation]) {
    if (!(value >= 0) || Object.is(value, -0)) return undefined;
  }
  const atMs = Number(beacon.timestamp);
  if (!Number.isSafeInteger(atMs)) return undefined;
  const thousandths = [latencyMs, jitterMs, packetLoss].map((value) => Math.round(value * UNIT));
  if (!thousandths.every(Number.isSafeInteger)) return undefined;
  try {
    return canonicalBytes({
      at_ms: atMs,
      capabilities: beacon.nodeCapabilities,
      jitter_us: thousandths[1],
      latency_us: thousandths[0],
      node_id: beacon.beaconNodeId,
      packet_loss_per_100000: thousandths[2],
      price_per_gb: String(pricePerGb),
      queue_depth: beacon.queueDepth,
      reputation: beacon.reputationScore,
      starting_reputation: String(startingReputation),
    });
  } catch {
    return undefined; // A string contains a lone surrogate, which cannot be encoded.
  }
}

function isWorthPublishing(published: BeaconMetadata, next: BeaconMetadata): boolean {
  if (published.pricePerGb !== next.pricePerGb) return true;
  if (published.nodeCapabilities.join("\n") !== next.nodeCapabilities.join("\n")) return true;
  const { latencyMs, jitterMs, packetLoss, queueDepth, reputation } = ABSOLUTE_STEP;
  return hasMoved(published.latencyMs, next.latencyMs, latencyMs) ||
    hasMoved(published.jitterMs, next.jitterMs, jitterMs) ||
    hasMoved(published.packetLoss, next.packetLoss, packetLoss) ||
    hasMoved(published.queueDepth, next.queueDepth, queueDepth) ||
    Math.abs(Number(published.reputationScore) - Number(next.reputationScore)) >= reputation;
}

function hasMoved(from: number, to: number, atLeast: number): boolean {
  return Math.abs(to - from) >= Math.max(atLeast, RELATIVE_STEP * from);
}

function rounded(value: number): number {
  return Math.round(value * UNIT) / UNIT;
}
