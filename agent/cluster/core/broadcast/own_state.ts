import { create, equals, toBinary } from "@bufbuild/protobuf";
import {
  BeaconMetadataSchema,
  type NodeStateResponse,
  NodeStateResponseSchema,
  Rank,
  type Tombstone,
  type WorkloadProof,
  WorkloadProofSchema,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type Heartbeat,
  HeartbeatSchema,
  type StateUpdate,
  StateUpdateSchema,
} from "../../../../proto/gen/hypercore/v1/peer_pb.ts";
import {
  DELTA_PACKET_BYTES,
  HISTORY_VERSIONS,
  MANY_NODES,
  MAX_CACHED_UPDATES,
  MAX_DELTAS,
  MAX_QUIET_PROOFS,
  MAX_STATED_TOMBSTONES,
  QUIET_CHANGE_MS,
  QUIET_CHANGE_PER_NODE_MS,
  TOMBSTONE_MS,
} from "../limits.ts";
import type { LocalState, StateSigner, StateVersion } from "../contract.ts";
import { hashText } from "../rendezvous.ts";
import { headerDigest, rootHash, signedBytes, stateRoot } from "./state_digest.ts";
import { type PublishedWorkload, publishedWorkload } from "./published_workload.ts";
import { conditionsOf } from "../liveness/conditions.ts";

export interface OwnStateOptions {
  node: { id: string; name: string; ip: string };
  agentVersion: string;
  /**
   * Start time of the agent, in milliseconds since the Unix epoch. Must be higher than the incarnations of
   * all earlier runs.
   */
  incarnation: bigint;
  /** Signs each state that this node publishes. If absent, the states are unsigned. */
  signer?: StateSigner;
  /**
   * Returns the rate limits for publishing low-priority changes: the node's load metrics (beacon data), its
   * observations of other nodes, and its workloads' signed usage reports (proofs). Defaults to the limits for
   * a single-node cluster.
   */
  quietPace?: () => QuietPace;
}

/**
 * The gossip queue counts as drained once it is shorter than the published queue depth by at least this many
 * messages.
 */
const DRAINED_MESSAGES = 16;

/**
 * Rate limits for state versions that change only low-priority data: the node's load metrics (beacon data),
 * its observations of other nodes, or its workloads' signed usage reports (proofs).
 */
export interface QuietPace {
  /**
   * Minimum interval between two publications of this node's state that change only low-priority data, such
   * as load metrics, in milliseconds.
   */
  intervalMs: number;
  /** Maximum number of new proofs (signed reports of a workload's resource use) per state version. */
  proofs: number;
}

/**
 * Returns the rate limits for publishing low-priority state changes (load metrics, observations of other
 * nodes, and usage reports) in a cluster with `nodes` nodes. The interval also depends on the node id, so
 * that nodes do not all publish at the same time.
 */
export function quietPaceOf(nodeId: string, nodes: number): QuietPace {
  const perNodeMs = QUIET_CHANGE_PER_NODE_MS * (0.5 + (hashText(nodeId)[0] >>> 0) / 2 ** 32);
  return {
    intervalMs: QUIET_CHANGE_MS + Math.round(Math.max(0, nodes - 3) * perNodeMs),
    proofs: nodes > MANY_NODES ? MAX_QUIET_PROOFS : Infinity,
  };
}

/** One of the changes that make up a new version of this node's published state. */
type Step =
  | { kind: "put"; id: string; own: Own }
  | { kind: "remove"; id: string }
  | { kind: "tombstone"; tombstone: Tombstone }
  | { kind: "header" };

/**
 * One of this node's workloads as it was published to the cluster, together with the local state (`given`)
 * from which that was derived.
 */
interface Own extends PublishedWorkload {
  given: WorkloadState;
  /**
   * Digest of the published workload, to detect changes. It leaves out `changedAtMs` and the workload's proof
   * (its signed report of resource use).
   */
  content: string;
  /**
   * A newer local state of the workload that differs only in its proof (its signed report of resource use).
   * Its publication is deferred by the rate limit.
   */
  deferred?: WorkloadState;
}

/** Workloads and tombstones that changed in a version of the state. */
interface Change {
  version: bigint;
  ids: readonly string[];
  tombstones: readonly Tombstone[];
  sameHeader: boolean;
}

/** Size of the fixed fields of an update (versions, signature and hash), in bytes. */
const UPDATE_OVERHEAD_BYTES = 180;
const TOMBSTONE_BYTES = 32;

/**
 * The published state of this node, with its version and recent history.
 *
 * {@linkcode update} and {@linkcode bury} return the deltas to gossip, in order. If a change needs more than
 * {@linkcode MAX_DELTAS} deltas, the result is empty, and the other nodes must fetch the state.
 */
export class OwnState {
  readonly #options: OwnStateOptions;
  readonly #workloads = new Map<string, Own>();
  readonly #tombstones = new Map<string, Tombstone>();
  #incarnation: bigint;
  #version = 0n;
  #header: NodeStateResponse;
  #root: Uint8Array;
  #history: Change[] = [];
  #quietSinceMs = -Infinity;
  #isQuietPending = false;
  /**
   * Length of this node's gossip queue according to its latest load metrics (beacon), which may not be
   * published yet.
   */
  #queueDepth = 0;
  /**
   * Cache of the responses to nodes that fetch this state, because hundreds of nodes may request the same response after a change.
   * The key is the version that the requesting node already has, or undefined for the whole state.
   */
  readonly #updates = new Map<bigint | undefined, StateUpdate>();

  constructor(options: OwnStateOptions) {
    this.#options = options;
    this.#incarnation = options.incarnation;
    this.#header = this.#newHeader({ cordoned: false, tags: {}, rank: Rank.MAJORITY });
    this.#root = this.#currentRoot();
  }

  /** Current version of this node's published state. */
  get at(): StateVersion {
    return { incarnation: this.#incarnation, version: this.#version };
  }

  /** Hash over this node's whole published state, as defined for `StateUpdate` in peer.proto. */
  get root(): Uint8Array {
    return this.#root;
  }

  /** Published workloads by id. */
  get workloads(): ReadonlyMap<string, PublishedWorkload> {
    return this.#workloads;
  }

  /** The state without workloads and tombstones. */
  get header(): NodeStateResponse {
    return this.#header;
  }

  /**
   * Time at which {@linkcode update} must be called next, to publish deferred low-priority changes, such as
   * load metrics and usage reports. Undefined if no changes are deferred.
   */
  get quietDueMs(): number | undefined {
    return this.#isQuietPending ? this.#quietSinceMs + this.#quietIntervalMs : undefined;
  }

  /**
   * The current minimum interval between publications of this node's load metrics, in milliseconds. It
   * normally grows with the cluster's size.
   *
   * One metric is the length of the gossip queue, and placement policies reject nodes with a long queue. So
   * if the queue has become much shorter than its published length, the shortest interval applies. A longer
   * queue is not published early, because that would add to the queues of all nodes.
   */
  get #quietIntervalMs(): number {
    const hasDrained = (this.#header.beacon?.queueDepth ?? 0) - this.#queueDepth >= DRAINED_MESSAGES;
    return hasDrained ? QUIET_CHANGE_MS : this.#pace.intervalMs;
  }

  get #pace(): QuietPace {
    return this.#options.quietPace?.() ?? quietPaceOf(this.#options.node.id, 1);
  }

  get tombstones(): Iterable<Tombstone> {
    return this.#tombstones.values();
  }

  /**
   * Publishes the differences between `local` and the published state as new versions. Returns the deltas to announce. `wallMs` is
   * published as the time of the change.
   */
  update(local: LocalState, time: { steadyMs: number; wallMs: number }): StateUpdate[] {
    this.#queueDepth = local.beacon?.queueDepth ?? 0;
    const isQuietChangeDue = time.steadyMs - this.#quietSinceMs >= this.#quietIntervalMs;
    this.#isQuietPending = false;
    const steps: Step[] = [];
    const header = this.#changedHeader(local, isQuietChangeDue);
    if (header || this.#version === 0n) steps.push({ kind: "header" });
    const seen = new Set<string>();
    const proven = isQuietChangeDue ? this.#dueProofs(local.workloads) : undefined;
    for (const given of local.workloads) {
      seen.add(given.id);
      const own = this.#changed(given, {
        isQuietChangeDue: proven?.has(given) === true,
        wallMs: time.wallMs,
      });
      if (own !== undefined) steps.push({ kind: "put", id: given.id, own });
    }
    for (const id of this.#workloads.keys()) if (!seen.has(id)) steps.push({ kind: "remove", id });
    const isDynamic = !equals(
      NodeStateResponseSchema,
      this.#dynamic(this.#header),
      this.#dynamic(this.#newHeader(local)),
    );
    if (steps.length === 0 && !isDynamic) return [];
    if (isQuietChangeDue) this.#quietSinceMs = time.steadyMs;
    const { beacon, observations } = isQuietChangeDue || header ? local : this.#header;
    this.#header = this.#newHeader({ ...local, beacon, observations });
    return this.#commit(steps, time.wallMs);
  }

  /**
   * Adds a tombstone without publishing a new state version. The next version contains it.
   *
   * Used at startup for tombstones of an earlier run. The state does not contain the running workloads yet, so publishing it would
   * remove them from the other nodes' views.
   */
  add(tombstone: Tombstone, wallMs: number): void {
    this.#tombstones.delete(tombstone.id);
    this.#tombstones.set(tombstone.id, tombstone);
    for (const [id, { stoppedAtMs }] of this.#tombstones) {
      if (this.#tombstones.size <= MAX_STATED_TOMBSTONES && Number(stoppedAtMs) + TOMBSTONE_MS > wallMs) {
        break;
      }
      this.#tombstones.delete(id);
    }
  }

  /**
   * Adds a tombstone, which marks a workload as permanently stopped, and publishes it in a new version of
   * this node's state.
   */
  bury(tombstone: Tombstone, wallMs: number): StateUpdate[] {
    this.add(tombstone, wallMs);
    return this.#commit([{ kind: "tombstone", tombstone }], wallMs);
  }

  /**
   * Raises this node's incarnation above `incarnation`. Needed if an earlier run of this agent published a higher incarnation
   * because the clock was ahead. Other nodes would then reject the current state as outdated.
   */
  outbid(incarnation: bigint, wallMs: number): void {
    this.#incarnation = incarnation + 1n;
    this.#history = [];
    this.#commit([{ kind: "header" }], wallMs);
  }

  whole(): StateUpdate {
    return this.#remember(undefined, () => this.#whole());
  }

  #whole(): StateUpdate {
    const state = create(NodeStateResponseSchema, {
      ...this.#header,
      workloads: Array.from(this.#workloads.values(), ({ state }) => state),
      tombstones: [...this.#tombstones.values()],
    });
    return this.#sign(create(StateUpdateSchema, { state }));
  }

  /** Returns the changes since version `base`, or the whole state if that version is unknown or too old. */
  since(base: StateVersion | undefined): StateUpdate {
    if (base === undefined || base.incarnation !== this.#incarnation || base.version === 0n) {
      return this.whole();
    }
    if (base.version > this.#version) return this.whole();
    return this.#updates.get(base.version) ?? this.#since(base);
  }

  #since(base: StateVersion): StateUpdate {
    const first = this.#history.findIndex(({ version }) => version > base.version);
    const changes = first < 0 ? [] : this.#history.slice(first);
    if (BigInt(changes.length) !== this.#version - base.version) return this.whole();
    const ids = new Set(changes.flatMap((change) => change.ids));
    return this.#remember(base.version, () =>
      this.#difference(base.version, {
        ids,
        tombstones: changes.flatMap((change) => change.tombstones),
        sameHeader: changes.every((change) => change.sameHeader),
      }));
  }

  #remember(base: bigint | undefined, make: () => StateUpdate): StateUpdate {
    let update = this.#updates.get(base);
    if (update !== undefined) return update;
    if (this.#updates.size >= MAX_CACHED_UPDATES) this.#updates.clear();
    this.#updates.set(base, update = make());
    return update;
  }

  /** Returns a heartbeat message that announces the current version of this node's state. */
  heartbeat(): Heartbeat {
    return create(HeartbeatSchema, {
      nodeId: this.#options.node.id,
      incarnation: this.#incarnation,
      version: this.#version,
      hash: rootHash(this.#root),
      hasBadLink: conditionsOf(this).includes("network"),
    });
  }

  /**
   * Publishes changes as a series of versions, each of which fits into a gossip packet. The first version, and changes that need
   * more than {@linkcode MAX_DELTAS} packets, are published as a single version.
   */
  #commit(steps: readonly Step[], wallMs: number): StateUpdate[] {
    const batches = this.#version === 0n ? [steps] : this.#pack(steps);
    if (batches.length > MAX_DELTAS) {
      this.#apply(steps, wallMs);
      return [];
    }
    return batches.map((batch) => this.#apply(batch, wallMs));
  }

  #pack(steps: readonly Step[]): Step[][] {
    const headerBytes = toBinary(NodeStateResponseSchema, this.#header).length;
    const batches: Step[][] = [[]];
    let freeSpace = DELTA_PACKET_BYTES - UPDATE_OVERHEAD_BYTES;
    for (const step of steps) {
      const bytes = step.kind === "header" ? headerBytes : sizeOf(step);
      if (bytes > freeSpace && batches[batches.length - 1].length > 0) {
        batches.push([]);
        freeSpace = DELTA_PACKET_BYTES - UPDATE_OVERHEAD_BYTES;
      }
      batches[batches.length - 1].push(step);
      freeSpace -= bytes;
    }
    return batches;
  }

  #apply(steps: readonly Step[], wallMs: number): StateUpdate {
    const base = this.#version;
    const ids: string[] = [];
    const tombstones: Tombstone[] = [];
    for (const step of steps) {
      if (step.kind === "put") this.#workloads.set(step.id, step.own);
      if (step.kind === "remove") this.#workloads.delete(step.id);
      if (step.kind === "put" || step.kind === "remove") ids.push(step.id);
      if (step.kind === "tombstone") tombstones.push(step.tombstone);
    }
    this.#version++;
    this.#updates.clear();
    this.#header = create(NodeStateResponseSchema, {
      ...this.#header,
      incarnation: this.#incarnation,
      version: this.#version,
      statedAtMs: BigInt(Math.round(wallMs)),
    });
    this.#root = this.#currentRoot();
    const sameHeader = !steps.some(({ kind }) => kind === "header");
    this.#history.push({ version: this.#version, ids, tombstones, sameHeader });
    if (this.#history.length > HISTORY_VERSIONS) this.#history.shift();
    if (base === 0n) return this.whole();
    return this.#difference(base, { ids, tombstones, sameHeader });
  }

  #difference(
    baseVersion: bigint,
    change: { ids: Iterable<string>; tombstones: readonly Tombstone[]; sameHeader: boolean },
  ): StateUpdate {
    const workloads: WorkloadState[] = [];
    const removed: string[] = [];
    for (const id of change.ids) {
      const own = this.#workloads.get(id);
      if (own === undefined) removed.push(id);
      else workloads.push(own.state);
    }
    const { node, ...header } = this.#header;
    const { incarnation, version, statedAtMs, capacity, cordoned } = header;
    const state = change.sameHeader
      ? { node: { id: node!.id }, incarnation, version, statedAtMs, capacity, cordoned }
      : this.#header;
    return this.#sign(create(StateUpdateSchema, {
      baseVersion,
      removed,
      sameHeader: change.sameHeader,
      state: create(NodeStateResponseSchema, { ...state, workloads, tombstones: [...change.tombstones] }),
    }));
  }

  #sign(update: StateUpdate): StateUpdate {
    update.hash = rootHash(this.#root);
    const { signer } = this.#options;
    const state = update.state!;
    if (signer) state.stateSignature = signer.sign(signedBytes(this.#root, state.tombstones));
    return update;
  }

  /**
   * Selects the workloads whose new proofs (signed reports of resource use) are published now, starting with
   * the workloads whose published proofs are oldest.
   */
  #dueProofs(workloads: readonly WorkloadState[]): Set<WorkloadState> {
    // Finds the usage report (proof) that was last published for a workload. Read it from the input that was
    // given for publishing, because the published form omits the proof if the workload's entry is too large.
    const published = ({ id }: WorkloadState) => this.#workloads.get(id)?.given.proof;
    const atMs = (each: WorkloadState) => Number(published(each)?.proofTimestamp ?? 0n);
    const outdated = workloads.filter((each) => !sameProof(published(each), each.proof));
    return new Set(outdated.sort((a, b) => atMs(a) - atMs(b)).slice(0, this.#pace.proofs));
  }

  /**
   * Converts a local workload's state to the form in which this node publishes it. Returns undefined if there
   * is no change to publish.
   */
  #changed(given: WorkloadState, options: { isQuietChangeDue: boolean; wallMs: number }): Own | undefined {
    const old = this.#workloads.get(given.id);
    if (old?.given === given) return undefined;
    // Skip a workload whose only change is a new usage report (proof) that is already waiting for the rate
    // limit. Otherwise, every change of any workload would re-encode and rehash all such workloads.
    if (old?.deferred === given && !options.isQuietChangeDue) {
      this.#isQuietPending = true;
      return undefined;
    }
    const bare = publishedWorkload(
      create(WorkloadStateSchema, { ...given, proof: undefined, changedAtMs: 0n }),
    );
    const isSame = old !== undefined && bare.digest === old.content;
    if (isSame) {
      if (sameProof(old.state.proof, given.proof)) {
        old.given = given;
        return undefined;
      }
      if (!options.isQuietChangeDue) {
        old.deferred = given;
        this.#isQuietPending = true;
        return undefined;
      }
    }
    const changedAtMs = given.changedAtMs !== 0n
      ? given.changedAtMs
      : isSame
      ? old.state.changedAtMs
      : BigInt(Math.round(options.wallMs));
    const published = publishedWorkload(create(WorkloadStateSchema, { ...given, changedAtMs }));
    return { ...published, given, content: bare.digest };
  }

  /**
   * Returns whether the fields of this node's state other than workloads and tombstones have changed in a way
   * that must be published now. Changes that affect only load metrics and ratings of other nodes are
   * published at most once per interval. `isQuietChangeDue` means that this interval has passed.
   */
  #changedHeader(local: LocalState, isQuietChangeDue: boolean): boolean {
    const next = this.#newHeader(local);
    const isBeaconSame = equals(NodeStateResponseSchema, this.#quiet(this.#header), this.#quiet(next));
    const isRestSame = equals(NodeStateResponseSchema, this.#static(this.#header), this.#static(next));
    if (isRestSame && !isBeaconSame && !isQuietChangeDue) this.#isQuietPending = true;
    return !isRestSame || (!isBeaconSame && isQuietChangeDue);
  }

  /** Returns the fields of a node's state that change frequently, and whose publication may be deferred. */
  #quiet({ beacon, observations }: NodeStateResponse): NodeStateResponse {
    return create(NodeStateResponseSchema, { beacon, observations });
  }

  /** Returns the fields of a node's state that change rarely, and are published immediately. */
  #static(header: NodeStateResponse): NodeStateResponse {
    const { node, policy, tags, agentVersion, publicKey, beacon, rank } = header;
    const { nodeCapabilities, pricePerGb } = beacon ?? {};
    const stated = create(BeaconMetadataSchema, { nodeCapabilities, pricePerGb });
    return create(NodeStateResponseSchema, {
      node,
      policy,
      tags,
      agentVersion,
      publicKey,
      rank,
      beacon: stated,
    });
  }

  #dynamic({ capacity, cordoned }: NodeStateResponse): NodeStateResponse {
    return create(NodeStateResponseSchema, { capacity, cordoned });
  }

  #newHeader(local: Partial<LocalState>): NodeStateResponse {
    const { node: { id, name, ip }, agentVersion, signer } = this.#options;
    const { capacity, cordoned, tags, policy, beacon, observations, rank } = local;
    return create(NodeStateResponseSchema, {
      node: { id, name, ip },
      beacon,
      policy,
      capacity,
      cordoned,
      tags,
      agentVersion,
      publicKey: signer?.publicKey,
      rotations: [...signer?.rotations ?? []],
      observations,
      rank,
      incarnation: this.#incarnation,
      version: this.#version,
    });
  }

  #currentRoot(): Uint8Array {
    return stateRoot(headerDigest(this.#header), this.#workloads);
  }
}

function sizeOf(step: Step): number {
  switch (step.kind) {
    case "put":
      return step.own.bytes + 4;
    case "remove":
      return step.id.length + 2;
    default:
      return TOMBSTONE_BYTES;
  }
}

function sameProof(a: WorkloadProof | undefined, b: WorkloadProof | undefined): boolean {
  if (a === undefined || b === undefined) return a === b;
  return equals(WorkloadProofSchema, a, b);
}
