import { create } from "@bufbuild/protobuf";
import {
  type NodeStateResponse,
  NodeStateResponseSchema,
  type Tombstone,
  type WorkloadState,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type Heartbeat,
  type StateUpdate,
  StateUpdateSchema,
} from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import type { PublishedWorkload } from "./broadcast/published_workload.ts";
import {
  type ClusterMember,
  type Derive,
  deriveAgain,
  type StateVerifier,
  type StateVersion,
} from "./contract.ts";
import {
  MAX_SHARED,
  MAX_STATE_BYTES,
  MAX_STATE_WORKLOADS,
  MAX_STATED_TOMBSTONES,
  MAX_STATES,
  MAX_UNNOTICED_MS,
} from "./limits.ts";
import {
  headerDigest,
  headerOf,
  rootHash,
  signedBytes,
  stateRoot,
  workloadDigest,
} from "./broadcast/state_digest.ts";
import { isForeign, isRefused } from "./tags.ts";
import { VersionSummary } from "./liveness/version_summary.ts";

/**
 * Reachability of a node as seen by the local node. A `stale` node is alive according to gossip membership,
 * but sends no heartbeats.
 */
export type Life = "live" | "stale" | "failed" | "left";

/** This node's knowledge about another node. */
export interface NodeView {
  readonly id: string;
  member: ClusterMember;
  /** "foreign" is a node that runs the upstream Go implementation, or a stock Serf agent. */
  kind: "hypercore" | "foreign";
  life: Life;
  /**
   * Monotonic time of the last message from the node, in milliseconds. It can be long ago, unless the local
   * node is one of the few that receive the node's heartbeats.
   */
  heardMs: number;
  /**
   * Time of the node's last message that arrived by gossip, in monotonic milliseconds. The nodes that monitor
   * its heartbeats have then received that message too. Undefined if there was none.
   */
  gossipedMs: number | undefined;
  /**
   * When one of the nodes that monitor this node's heartbeats last heard from it, according to the latest
   * report of missing heartbeats. Absent if there was no such report.
   */
  reportedMs?: number;
  /** For an unreachable node, the latest time at which it is known to have been reachable. */
  lastAliveMs?: number;
  /**
   * Time from which the node counts as failed, at or shortly after the detection of the failure. Undefined
   * while the node is live, and after a graceful leave.
   */
  deadMs: number | undefined;
  /** The last state that this peer is known to have published. Undefined if none has been received. */
  state: KnownState | undefined;
  /**
   * Whether `state` is the node's latest state. False after the node has become reachable or unreachable
   * (`life`), until it has confirmed the version of its state.
   */
  isCurrent: boolean;
  /** Whether the node's latest heartbeat reported that its link passes only small packets. */
  hasBadLink?: boolean;
  /**
   * For a node whose link drops large packets: when the node's own test of that link last passed. Its later
   * heartbeats do not prove that it could still serve requests, because heartbeats are small enough to get
   * through.
   */
  linkWorkedMs?: number;
  /**
   * Hash of the node's published state as it was known when the node last became reachable or unreachable.
   * Cleared once a heartbeat from the node has confirmed its current state.
   */
  formerHash?: KnownState["hash"];
  /**
   * The number that this node's state adds to the digest of all nodes' states; see {@linkcode
   * VersionSummary}.
   */
  summand: number;
}

/** Source of a state update: a gossip event, the node that owns the state, or a relay by another node. */
export type Via = "event" | "owner" | "relay";

/** Result of applying an update to another node's published state. */
export type Outcome =
  /** The update was applied. `ids` are the workloads that may have changed. */
  | { kind: "applied"; ids: ReadonlySet<string>; tombstones: readonly Tombstone[] }
  /** The update was ignored, because this or a later version of the node's state is already known. */
  | { kind: "old" }
  /**
   * The update cannot be applied, because it is based on an unknown version or its hash does not match. The changes since version
   * `since` must be fetched, or the whole state if `since` is undefined.
   */
  | { kind: "missing"; since: StateVersion | undefined }
  | { kind: "refused"; reason: string };

/** The latest known published state of every other node. */
export class StateTable {
  readonly #selfId: string;
  readonly #verifier: StateVerifier | undefined;
  readonly #derive: Derive;
  readonly #nodes = new Map<string, NodeView>();
  readonly #sharing = new Interner();
  readonly summary = new VersionSummary();
  #liveCount: number | undefined;

  constructor(options: { selfId: string; verifier?: StateVerifier; derive?: Derive }) {
    this.#selfId = options.selfId;
    this.#verifier = options.verifier;
    this.#derive = options.derive ?? deriveAgain;
  }

  get nodes(): ReadonlyMap<string, NodeView> {
    return this.#nodes;
  }

  get(nodeId: string): NodeView | undefined {
    return this.#nodes.get(nodeId);
  }

  /** Number of other live Hypercore nodes. */
  get liveCount(): number {
    if (this.#liveCount !== undefined) return this.#liveCount;
    let count = 0;
    for (const { kind, life } of this.#nodes.values()) if (kind === "hypercore" && life === "live") count++;
    return this.#liveCount = count;
  }

  /** Changes a node's reachability; returns false if it is unchanged. */
  setLife(view: NodeView, life: Life, nowMs: number): boolean {
    if (view.life === life) return false;
    if (view.life === "live") {
      const heardMs = Math.max(view.heardMs, view.reportedMs ?? -Infinity, nowMs - MAX_UNNOTICED_MS);
      view.lastAliveMs = life === "left" ? nowMs : Math.min(view.linkWorkedMs ?? nowMs, heardMs);
    }
    view.life = life;
    view.formerHash = view.state?.hash;
    view.isCurrent = false;
    if (life === "live") {
      view.heardMs = nowMs;
      view.deadMs = undefined;
    } else if (life === "left") {
      if (view.kind === "hypercore") view.heardMs = nowMs;
      view.deadMs = undefined;
    } else view.deadMs ??= nowMs;
    this.summary.update(view);
    this.#liveCount = undefined;
    return true;
  }

  /**
   * Adds or updates a member. Returns undefined for the local node, and for a new member if the table is full
   * ({@linkcode MAX_STATES}).
   */
  member(member: ClusterMember, nowMs: number): NodeView | undefined {
    if (member.id === this.#selfId) return undefined;
    const known = this.#nodes.get(member.id);
    const kind = isForeign(member) ? "foreign" : "hypercore";
    if (known !== undefined) {
      known.member = member;
      if (known.kind !== kind) {
        known.kind = kind;
        this.summary.update(known);
        this.#liveCount = undefined;
      }
      return known;
    }
    if (this.#nodes.size >= MAX_STATES) return undefined;
    const view: NodeView = {
      id: member.id,
      member,
      kind,
      life: "live",
      heardMs: nowMs,
      gossipedMs: undefined,
      deadMs: undefined,
      state: undefined,
      isCurrent: false,
      summand: 0,
    };
    this.#nodes.set(member.id, view);
    this.#liveCount = undefined;
    return view;
  }

  /** Deletes the state of a node that is no longer in the member list. Returns the ids of its workloads. */
  forget(nodeId: string): Iterable<string> {
    const view = this.#nodes.get(nodeId);
    const ids = view?.state?.workloads.keys() ?? [];
    if (view !== undefined) this.summary.remove(view);
    this.#nodes.delete(nodeId);
    this.#liveCount = undefined;
    return ids;
  }

  /**
   * Compares a heartbeat with the known version of the node's state. Returns undefined if the state is up to date. Otherwise, the
   * changes since version `since` must be fetched, or the whole state if `since` is undefined.
   */
  compare(heartbeat: Heartbeat): { since: StateVersion | undefined } | undefined {
    const state = this.#nodes.get(heartbeat.nodeId)?.state;
    const { incarnation, version, hash } = heartbeat;
    if (state === undefined || incarnation > state.incarnation) return { since: undefined };
    if (incarnation < state.incarnation || version < state.version) return undefined;
    if (version > state.version) return { since: versionOf(state) };
    return hash === state.hash ? undefined : { since: undefined };
  }

  /** Verifies and applies a state update of another Hypercore node. */
  apply(update: StateUpdate, via: Via): Outcome {
    const given = update.state;
    const view = this.#nodes.get(given?.node?.id ?? "");
    if (given === undefined || view === undefined) return refuse("it does not come from a member");
    if (view.kind === "foreign" || isRefused(view.member)) {
      return refuse("that member speaks another protocol");
    }
    const old = view.state;
    if (old !== undefined && isOlder(given, old)) return { kind: "old" };
    const isWhole = update.baseVersion === 0n;
    if (!isWhole && (old === undefined || old.incarnation !== given.incarnation)) {
      return { kind: "missing", since: undefined };
    }
    if (!isWhole && old!.version < update.baseVersion) return { kind: "missing", since: versionOf(old!) };
    if (isSame(given, old) && old!.hash === update.hash) return { kind: "old" };

    const next = this.#next(update, isWhole ? undefined : old);
    if (typeof next === "string") return refuse(next);
    const { state, root } = next;
    const ids = isWhole && old !== undefined ? new Set([...next.ids, ...old.workloads.keys()]) : next.ids;
    if (rootHash(root) !== update.hash && via !== "owner") {
      return via === "event"
        ? { kind: "missing", since: undefined }
        : refuse("its hash does not match its content");
    }
    const verdict = this.#verifier?.verify({
      nodeId: view.id,
      bytes: signedBytes(root, given.tombstones),
      header: state.header,
      signature: given.stateSignature,
      publicKey: state.header.publicKey,
    }) ?? "unsigned";
    if (typeof verdict === "object") return refuse(verdict.refused);
    // If gossip announces a state from a new run of the node's agent (a new incarnation), fetch it from the
    // node's own address instead. The gossiped state may come from a clone of the machine, and would
    // supersede everything that the real node announces later.
    if (via === "event" && old !== undefined && old.incarnation !== given.incarnation) {
      return { kind: "missing", since: undefined };
    }
    view.state = verdict === "verified" ? { ...state, isVerified: true } : state;
    this.summary.update(view);
    return { kind: "applied", ids, tombstones: given.tombstones };
  }

  /**
   * Returns whether an update is a complete state with a valid signature of the publishing node, which need
   * not be in the table. Always true if signatures are not verified.
   */
  isAuthentic(update: StateUpdate): boolean {
    if (this.#verifier === undefined) return true;
    const given = update.state;
    if (given === undefined || update.baseVersion !== 0n) return false;
    const next = this.#next(update, undefined);
    if (typeof next === "string") return false;
    const verdict = this.#verifier.verify({
      nodeId: given.node?.id ?? "",
      bytes: signedBytes(next.root, given.tombstones),
      header: next.state.header,
      signature: given.stateSignature,
      publicKey: next.state.header.publicKey,
    });
    return verdict === "verified";
  }

  /**
   * Applies the state of a node that runs the upstream Go implementation. Such a state is always complete and
   * unsigned.
   */
  applyForeign(nodeId: string, given: NodeStateResponse): Outcome {
    const view = this.#nodes.get(nodeId);
    if (view === undefined) return refuse("it does not come from a member");
    if (view.kind !== "foreign") return refuse("that member speaks a newer protocol");
    const next = this.#next(create(StateUpdateSchema, { state: given }), undefined);
    if (typeof next === "string") return refuse(next);
    // This state comes from a node that runs the upstream Go implementation, which does not sign states. Ask
    // the verifier whether it accepts the state with an empty signature.
    const { header } = next.state;
    const claim = { nodeId, bytes: new Uint8Array(), header, signature: "", publicKey: new Uint8Array() };
    const verdict = this.#verifier?.verify(claim) ?? "unsigned";
    if (typeof verdict === "object") return refuse(verdict.refused);
    const ids = new Set([...next.ids, ...view.state?.workloads.keys() ?? []]);
    view.state = next.state;
    return { kind: "applied", ids, tombstones: [] };
  }

  /** Returns a node's complete state as one signed message. */
  whole(state: KnownState): NodeStateResponse {
    return create(NodeStateResponseSchema, {
      ...state.header,
      workloads: Array.from(state.workloads.values(), (known) => known.state),
      tombstones: [...state.tombstones],
      stateSignature: state.signature,
    });
  }

  /** Yields the complete state of every other Hypercore node, for relaying to a peer. */
  *updates(): Generator<StateUpdate> {
    for (const { kind, state } of this.#nodes.values()) {
      if (kind === "foreign" || state === undefined) continue;
      const make = () => create(StateUpdateSchema, { state: this.whole(state), hash: state.hash });
      yield this.#derive(state, undefined, make);
    }
  }

  #next(update: StateUpdate, old: KnownState | undefined): NextState | string {
    return this.#derive(update, old, () => nextState(update, old, this.#sharing));
  }
}

/** Returns only the version fields of a state or heartbeat. */
export function versionOf({ incarnation, version }: StateVersion): StateVersion {
  return { incarnation, version };
}

/** Reports whether the version `given` is older than `old`; false if `old` is undefined. */
export function isOlder(given: StateVersion, old: StateVersion | undefined): boolean {
  return old !== undefined && (given.incarnation < old.incarnation ||
    (given.incarnation === old.incarnation && given.version < old.version));
}

function isSame(given: StateVersion, old: StateVersion | undefined): boolean {
  return given.incarnation === old?.incarnation && given.version === old.version;
}

function refuse(reason: string): Outcome & { kind: "refused" } {
  return { kind: "refused", reason };
}

/** The latest known state of another node, complete and immutable. */
export interface KnownState extends StateVersion {
  /** The node's published state, without its workloads, tombstones and signature. */
  header: NodeStateResponse;
  hash: bigint;
  workloads: ReadonlyMap<string, PublishedWorkload>;
  bytes: number;
  /**
   * The tombstones (markers of removed workloads) in the node's last state update. They are stored because
   * they are part of the data that `signature` signs.
   */
  tombstones: readonly Tombstone[];
  signature: string;
  /** Whether `signature`, the node's signature over its state, was verified. */
  isVerified: boolean;
}

interface NextState {
  state: KnownState;
  /** Ids of the workloads that the update adds, changes or removes. */
  ids: ReadonlySet<string>;
  /** Root of the hash tree over the node's new state. */
  root: Uint8Array;
}

/**
 * Applies an update to the known state of a node. `old` is the previous state, or undefined if there is none.
 * Returns the new state, or the reason if the update is rejected.
 */
function nextState(
  update: StateUpdate,
  old: KnownState | undefined,
  sharing: Interner,
): NextState | string {
  const given = update.state!;
  if (given.workloads.length > MAX_STATE_WORKLOADS) {
    return `it has more than ${MAX_STATE_WORKLOADS} workloads`;
  }
  if (given.tombstones.length > MAX_STATED_TOMBSTONES) {
    return `it has more than ${MAX_STATED_TOMBSTONES} tombstones`;
  }
  const workloads = new Map(old?.workloads);
  let bytes = old?.bytes ?? 0;
  const ids = new Set<string>();
  const take = (id: string, known: PublishedWorkload | undefined) => {
    ids.add(id);
    bytes += (known?.bytes ?? 0) - (workloads.get(id)?.bytes ?? 0);
    if (known) workloads.set(id, known);
    else workloads.delete(id);
  };
  for (const id of update.removed) take(id, undefined);
  for (const state of given.workloads) {
    take(state.id, { ...workloadDigest(state), state: sharing.share(state) });
  }
  if (workloads.size > MAX_STATE_WORKLOADS) return `it has more than ${MAX_STATE_WORKLOADS} workloads`;
  if (bytes > MAX_STATE_BYTES) return `it has more than ${MAX_STATE_BYTES} bytes`;
  const header = old && update.sameHeader ? mergedHeader(old.header, given) : headerOf(given);
  const root = stateRoot(headerDigest(header), workloads);
  const state: KnownState = {
    incarnation: given.incarnation,
    version: given.version,
    header,
    hash: update.hash,
    workloads,
    bytes,
    tombstones: given.tombstones,
    signature: given.stateSignature,
    isVerified: false,
  };
  return { state, ids, root };
}

/**
 * Returns the header of a node's published state (everything but its workloads and tombstones). It is `old`,
 * updated with the version, time, capacity and cordon state of `given`.
 */
function mergedHeader(old: NodeStateResponse, given: NodeStateResponse): NodeStateResponse {
  const { incarnation, version, statedAtMs, capacity, cordoned } = given;
  return create(NodeStateResponseSchema, { ...old, incarnation, version, statedAtMs, capacity, cordoned });
}

/**
 * Interns (deduplicates) values that many workloads have in common, such as image references, port maps and arguments, to save
 * memory. A decoded port map takes kilobytes, because the JavaScript engine stores it as an array with an element for every number
 * up to the highest port.
 */
export class Interner {
  readonly #strings = new Map<string, string>();
  readonly #lists = new Map<string, string[]>();
  readonly #ports = new Map<string, { [hostPort: number]: number }>();

  /**
   * Number of strings, lists and port maps that are currently interned (shared between the states of
   * workloads).
   */
  get size(): number {
    return this.#strings.size + this.#lists.size + this.#ports.size;
  }

  /** Replaces parts of a workload's state by equal interned objects, in place. The state must not be modified afterwards. */
  share(state: WorkloadState): WorkloadState {
    state.status = this.#string(state.status);
    const request = state.sourceRequest;
    if (request === undefined) return state;
    request.imageRef = this.#string(request.imageRef);
    request.imageDigest = this.#string(request.imageDigest);
    request.env = this.#list(request.env);
    request.args = this.#list(request.args);
    request.constraints = this.#list(request.constraints);
    const text = Object.entries(request.ports).join();
    request.ports = keep(this.#ports, text, () => request.ports);
    return state;
  }

  #string<Text extends string>(text: Text): Text {
    return keep(this.#strings, text, () => text) as Text;
  }

  #list(list: string[]): string[] {
    return keep(this.#lists, JSON.stringify(list), () => list.map((text) => this.#string(text)));
  }
}

function keep<T>(known: Map<string, T>, key: string, make: () => T): T {
  let value = known.get(key);
  if (value !== undefined) return value;
  // Clear the table of shared objects when it is full. Objects in use remain valid, but later values are no
  // longer deduplicated with them.
  if (known.size >= MAX_SHARED) known.clear();
  known.set(key, value = make());
  return value;
}
