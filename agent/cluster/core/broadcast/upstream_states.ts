import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  type BeaconMetadata,
  NodeSchema,
  type NodeStateResponse,
  NodeStateResponseSchema,
  VmSpawnRequestSchema,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reportedRuntime, withUpstreamState } from "../../../spec/upstream_fields.ts";
import type { CoreContext } from "../context.ts";
import { isRunning } from "../instances.ts";
import { EVENT_OVERHEAD_BYTES, FRAGMENTS_MS, MAX_EVENT_BYTES, MAX_STATE_WORKLOADS } from "../limits.ts";
import type { NodeView } from "../state_table.ts";
import { GOSSIP } from "../tags.ts";

/** Interval at which expired broadcasts are removed, in milliseconds. */
const SWEEP_MS = 30_000;

/**
 * Exchanges states with nodes that run the upstream Go implementation of Hypercore. Those nodes broadcast
 * their whole state every 5 s, also an empty one. A node's last state stays valid for as long as the node is a
 * live gossip member.
 */
export class UpstreamStates {
  readonly #context: CoreContext;
  readonly #selfName: string;
  readonly #assembler = new FragmentAssembler();
  #dueMs = 0;
  #sweepMs = 0;
  /**
   * Number of state fragments from nodes that run the upstream Go implementation that this node has rejected.
   */
  refused = 0;

  constructor(context: CoreContext, selfName: string) {
    this.#context = context;
    this.#selfName = selfName;
  }

  /** Handles a gossip event with a state fragment from a node that runs the upstream Go implementation. */
  receive(payload: Uint8Array): void {
    const context = this.#context;
    const { nowMs, table } = context;
    const fragment = decodeFragment(payload);
    if (fragment instanceof Error) return void this.refused++;
    if (fragment.name === this.#selfName) return;
    const view = table.get(fragment.name);
    // Ignore the fragments of a node's state if that node runs this implementation. Such a node broadcasts
    // fragments only for nodes that run the upstream Go implementation.
    if (view?.kind === "hypercore" || this.#isOurs(fragment.name)) return;
    if (view === undefined) return void this.refused++;
    const state = this.#assembler.take(fragment, nowMs);
    if (state === undefined) return;
    const isFirst = view.state === undefined;
    const outcome = state instanceof Error ? undefined : table.applyForeign(view.id, state);
    if (outcome?.kind !== "applied") return void this.refused++;
    context.copied(view, outcome.ids, isFirst);
    view.heardMs = nowMs;
  }

  /** Drops the partly received state broadcasts of a member that was removed. */
  forget(view: NodeView): void {
    this.#assembler.forget(view.member.name);
  }

  /**
   * Removes expired fragments. If the cluster has live nodes that run the upstream Go
   * implementation, also broadcasts this node's state in the upstream format.
   */
  tick(): void {
    const { nowMs, own, random } = this.#context;
    if (nowMs >= this.#sweepMs) {
      this.#sweepMs = nowMs + SWEEP_MS;
      this.#assembler.sweep(nowMs);
    }
    if (nowMs < this.#dueMs) return;
    this.#dueMs = nowMs + FRAGMENTS_MS;
    if (!this.#context.isMixed) return;
    const workloads = Array.from(own.workloads.values(), ({ state }) => state)
      .filter(isRunning);
    const broadcast = {
      name: this.#selfName,
      uuid: uuid(random.bytes(16)),
      workloads,
      beacon: own.header.beacon,
    };
    for (const payload of encodeFragments(broadcast)) {
      this.#context.emit({ kind: "event", name: GOSSIP.stateBroadcast, payload });
    }
  }

  nextMs(): number {
    return Math.min(this.#sweepMs, this.#dueMs);
  }

  #isOurs(name: string): boolean {
    const nodes = this.#context.table.nodes.values();
    return nodes.some(({ kind, member }) => kind === "hypercore" && member.name === name);
  }
}

/** Returns a version 4 UUID (RFC 9562) made of 16 random bytes. */
function uuid(bytes: Uint8Array): string {
  bytes[6] = bytes[6] & 0x0f | 0x40;
  bytes[8] = bytes[8] & 0x3f | 0x80;
  const hex = bytes.toHex();
  return [hex.slice(0, 8), hex.slice(8, 12), hex.slice(12, 16), hex.slice(16, 20), hex.slice(20)].join("-");
}

/** Maximum number of workloads per fragment of a state broadcast. */
export const FRAGMENT_WORKLOADS = 10;
/**
 * Maximum number of workloads in a state broadcast that includes their proofs (signed reports of resource
 * use). Larger broadcasts omit all proofs, because a single proof takes up half of a gossip message.
 */
export const MAX_PROVEN_WORKLOADS = 64;
/** Maximum size of a fragment's payload, in bytes. */
export const FRAGMENT_BYTES = MAX_EVENT_BYTES - EVENT_OVERHEAD_BYTES - GOSSIP.stateBroadcast.length;
/**
 * Timeout for reassembling the fragments of a state that a node of the upstream Go implementation has
 * broadcast, in milliseconds. After the timeout, the fragments are dropped.
 */
export const REASSEMBLY_MS = 30_000;
/**
 * Maximum number of broadcasts per node that are reassembled at the same time. If there are more, the oldest
 * is dropped.
 */
export const MAX_BROADCASTS_PER_NODE = 2;
/**
 * Maximum number of nodes whose broadcasts are reassembled at the same time. Fragments from further nodes are
 * rejected.
 */
export const MAX_BROADCASTING_NODES = 1_024;
/**
 * Maximum number of fragments into which a node of the upstream Go implementation may split one broadcast of
 * its state.
 */
export const MAX_FRAGMENTS = MAX_STATE_WORKLOADS;

const KINDS = ["complete", "begin", "part", "finish"] as const;
type FragmentKind = typeof KINDS[number];
const IP = /^([0-9A-Za-z-]{1,64})_(complete|begin|part|finish)$/;

/**
 * Content of a state broadcast, the format in which nodes that run the upstream Go implementation publish
 * their workloads.
 */
export interface Broadcast {
  /** Serf member name, which the upstream Go implementation uses as the node id. */
  name: string;
  uuid: string;
  workloads: readonly WorkloadState[];
  beacon?: BeaconMetadata;
}

/**
 * Encodes a node's state in the format of the upstream Go implementation: as fragments that each fit into one
 * event and contain at most ten workloads. As in upstream, `node.ip` contains the broadcast's UUID and the
 * position of the fragment, such as `begin`.
 *
 * A workload that exceeds the size limit is sent without its proof. If it is still too large, it is omitted.
 */
export function encodeFragments({ name, uuid, workloads, beacon }: Broadcast): Uint8Array[] {
  const base = create(NodeStateResponseSchema, { node: { id: name, ip: `${uuid}_complete` }, beacon });
  const freeSpace = FRAGMENT_BYTES - toBinary(NodeStateResponseSchema, base).length;
  const groups: WorkloadState[][] = [[]];
  let left = freeSpace;
  for (const workload of workloads) {
    let plain = original(workload);
    // Adds 4 bytes for the field's tag and length.
    let bytes = toBinary(WorkloadStateSchema, plain).length + 4;
    if (plain.proof !== undefined && (bytes > freeSpace || workloads.length > MAX_PROVEN_WORKLOADS)) {
      plain = create(WorkloadStateSchema, { ...plain, proof: undefined });
      bytes = toBinary(WorkloadStateSchema, plain).length + 4;
    }
    if (bytes > freeSpace) continue;
    if (bytes > left || groups[groups.length - 1].length === FRAGMENT_WORKLOADS) {
      groups.push([]);
      left = freeSpace;
    }
    groups[groups.length - 1].push(plain);
    left -= bytes;
  }
  return groups.map((group, i) => {
    const kind = groups.length === 1
      ? "complete"
      : i === 0
      ? "begin"
      : i < groups.length - 1
      ? "part"
      : "finish";
    return toBinary(
      NodeStateResponseSchema,
      create(NodeStateResponseSchema, {
        ...base,
        node: create(NodeSchema, { id: name, ip: `${uuid}_${kind}` }),
        workloads: group,
      }),
    );
  });
}

/**
 * Returns a workload with only the fields that the upstream Go implementation knows. It is safe to include
 * `env`, because published workloads contain no values of environment variables.
 */
function original(state: WorkloadState): WorkloadState {
  const { id, sourceRequest, proof, ip, swarmId, role } = withUpstreamState(state);
  const source = sourceRequest && create(VmSpawnRequestSchema, {
    cores: sourceRequest.cores,
    memory: sourceRequest.memory,
    imageRef: sourceRequest.imageRef,
    ports: sourceRequest.ports,
    env: sourceRequest.env,
  });
  return create(WorkloadStateSchema, { id, sourceRequest: source, proof, ip, swarmId, role });
}

/** A decoded fragment of a state broadcast. */
export interface Fragment {
  /** Serf member name of the node that sent the fragment. */
  name: string;
  uuid: string;
  kind: FragmentKind;
  state: NodeStateResponse;
}

/** Decodes a fragment of a state broadcast. Returns an Error if it is malformed. */
export function decodeFragment(payload: Uint8Array): Fragment | Error {
  let state: NodeStateResponse;
  try {
    state = fromBinary(NodeStateResponseSchema, payload);
    for (const { sourceRequest } of state.workloads) {
      const runtime = sourceRequest && reportedRuntime(sourceRequest);
      if (sourceRequest && runtime) sourceRequest.runtime = runtime;
    }
  } catch (cause) {
    return new Error("Cannot read a state fragment: it is not a NodeStateResponse", { cause });
  }
  const name = state.node?.id ?? "";
  const match = IP.exec(state.node?.ip ?? "");
  if (name === "") return new Error("Cannot read a state fragment: it names no node");
  if (match === null) {
    return new Error(`Cannot read a state fragment of "${name}": node.ip lacks the fragment's position`);
  }
  return { name, uuid: match[1], kind: match[2] as FragmentKind, state };
}

interface Assembly {
  beganMs: number;
  hasBegin: boolean;
  hasFinish: boolean;
  fragments: number;
  workloads: Map<string, WorkloadState>;
  beacon: BeaconMetadata | undefined;
}

/**
 * Reassembles state broadcasts from their fragments. Fragments have no sequence number, so a broadcast counts as complete once its
 * first and last fragments have arrived. Fragments that arrive later are still added.
 */
export class FragmentAssembler {
  readonly #assemblies = new Map<string, Map<string, Assembly>>();

  /** Number of nodes whose state has partly arrived and is being reassembled from fragments. */
  get size(): number {
    return this.#assemblies.size;
  }

  /**
   * Adds a fragment of a node's state broadcast. Returns the node's state if all fragments have arrived,
   * undefined if some are missing, or an Error if the fragment is rejected.
   */
  take({ name, uuid, kind, state }: Fragment, nowMs: number): NodeStateResponse | Error | undefined {
    this.#expire(name, nowMs);
    if (kind === "complete") {
      this.#assemblies.delete(name);
      return whole(name, state.workloads, state.beacon);
    }
    const assembly = this.#assembly(name, uuid, nowMs);
    if (assembly === undefined) {
      return new Error(
        `Cannot accept a state fragment of "${name}": ${MAX_BROADCASTING_NODES} nodes broadcast already`,
      );
    }
    if (++assembly.fragments > MAX_FRAGMENTS) {
      this.#drop(name, uuid);
      return new Error(
        `Cannot accept a state fragment of "${name}": it has more than ${MAX_FRAGMENTS} fragments`,
      );
    }
    for (const workload of state.workloads) assembly.workloads.set(workload.id, workload);
    if (assembly.workloads.size > MAX_STATE_WORKLOADS) {
      this.#drop(name, uuid);
      return new Error(
        `Cannot accept a state fragment of "${name}": more than ${MAX_STATE_WORKLOADS} workloads`,
      );
    }
    assembly.beacon = state.beacon ?? assembly.beacon;
    if (kind === "begin") assembly.hasBegin = true;
    if (kind === "finish") assembly.hasFinish = true;
    if (!assembly.hasBegin || !assembly.hasFinish) return undefined;
    return whole(name, [...assembly.workloads.values()], assembly.beacon);
  }

  /** Drops the partly received state broadcasts of a node that was removed. */
  forget(name: string): void {
    this.#assemblies.delete(name);
  }

  /** Drops broadcasts older than {@linkcode REASSEMBLY_MS}. */
  sweep(nowMs: number): void {
    for (const name of [...this.#assemblies.keys()]) this.#expire(name, nowMs);
  }

  #assembly(name: string, uuid: string, nowMs: number): Assembly | undefined {
    let ofNode = this.#assemblies.get(name);
    if (ofNode === undefined) {
      if (this.#assemblies.size >= MAX_BROADCASTING_NODES) return undefined;
      this.#assemblies.set(name, ofNode = new Map());
    }
    let assembly = ofNode.get(uuid);
    if (assembly === undefined) {
      assembly = {
        beganMs: nowMs,
        hasBegin: false,
        hasFinish: false,
        fragments: 0,
        workloads: new Map(),
        beacon: undefined,
      };
      ofNode.set(uuid, assembly);
      if (ofNode.size > MAX_BROADCASTS_PER_NODE) ofNode.delete(ofNode.keys().next().value!);
    }
    return assembly;
  }

  #drop(name: string, uuid: string): void {
    const ofNode = this.#assemblies.get(name);
    ofNode?.delete(uuid);
    if (ofNode?.size === 0) this.#assemblies.delete(name);
  }

  #expire(name: string, nowMs: number): void {
    for (const [uuid, { beganMs }] of this.#assemblies.get(name) ?? []) {
      if (nowMs - beganMs >= REASSEMBLY_MS) this.#drop(name, uuid);
    }
  }
}

function whole(
  name: string,
  workloads: WorkloadState[],
  beacon: BeaconMetadata | undefined,
): NodeStateResponse {
  const node = create(NodeSchema, { id: name, name });
  return create(NodeStateResponseSchema, { node, workloads, beacon });
}
