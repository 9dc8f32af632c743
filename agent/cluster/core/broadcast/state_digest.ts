import { create, toBinary } from "@bufbuild/protobuf";
import { createHash } from "node:crypto";
import {
  type NodeStateResponse,
  NodeStateResponseSchema,
  type Tombstone,
  TombstoneSchema,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { sha256 } from "../../../../runtime/lib/digests.ts";

const SIGNED_PREFIX = new TextEncoder().encode("hypercore state 1\0");

/**
 * Returns the SHA-256 digest and the size in bytes of a workload's encoded state. The digest is a binary string, with one character
 * per byte.
 */
export function workloadDigest(state: WorkloadState): { digest: string; bytes: number } {
  const binary = toBinary(WorkloadStateSchema, state);
  return { digest: createHash("sha256").update(binary).digest("binary"), bytes: binary.length };
}

/** Returns the header of a node's state: the state without workloads, tombstones and signature. */
export function headerOf(state: NodeStateResponse): NodeStateResponse {
  if (state.workloads.length === 0 && state.tombstones.length === 0 && state.stateSignature === "") {
    return state;
  }
  return create(NodeStateResponseSchema, { ...state, workloads: [], tombstones: [], stateSignature: "" });
}

/** Returns the SHA-256 digest of a state's header (see {@linkcode headerOf}). */
export function headerDigest(state: NodeStateResponse): Uint8Array {
  return sha256(toBinary(NodeStateResponseSchema, headerOf(state)));
}

/**
 * Returns the root hash of a node's state: SHA-256 over the digests of the header and of the workloads in the order of their ids.
 * `StateUpdate` in peer.proto defines it.
 */
export function stateRoot(
  header: Uint8Array,
  workloads: ReadonlyMap<string, { digest: string }>,
): Uint8Array {
  const digests = [...workloads.keys()].sort().map((id) => workloads.get(id)!.digest);
  return new Uint8Array(createHash("sha256").update(header).update(digests.join(""), "binary").digest());
}

/**
 * Shortens the hash over a node's whole state (`root`) for use in heartbeats. Returns its first 8 bytes as a
 * little-endian number.
 */
export function rootHash(root: Uint8Array): bigint {
  return new DataView(root.buffer, root.byteOffset).getBigUint64(0, true);
}

/** Returns the bytes that a state's signature covers, as defined for `StateUpdate` in peer.proto. */
export function signedBytes(root: Uint8Array, tombstones: readonly Tombstone[]): Uint8Array {
  const hash = createHash("sha256");
  for (const tombstone of tombstones) hash.update(sha256(toBinary(TombstoneSchema, tombstone)));
  const bytes = new Uint8Array(SIGNED_PREFIX.length + 64);
  bytes.set(SIGNED_PREFIX);
  bytes.set(root, SIGNED_PREFIX.length);
  bytes.set(hash.digest(), SIGNED_PREFIX.length + 32);
  return bytes;
}
