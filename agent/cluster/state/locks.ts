import { create } from "@bufbuild/protobuf";
import { Mutex } from "async-mutex";
import { LockRequestSchema } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterCore } from "../core/cluster_core.ts";
import { MAX_LOCKS, RELEASED_LOCK_MS } from "../core/limits.ts";
import type { StateFetcher } from "./state_fetcher.ts";
import type { PeerNetwork } from "../peer/mod.ts";

/**
 * Lease duration of a lock, in milliseconds. The lock holder renews the lease; if the holder's node fails,
 * the lock expires.
 */
export const LEASE_MS = 15_000;
/** A wait that is long enough for the lock of a crashed agent to expire, in milliseconds. */
export const EXPIRY_WAIT_MS = LEASE_MS + 2_000;
const RENEW_MS = 5_000;
/**
 * Timeout of a request to a lock manager, in milliseconds. After a timeout, the next lock manager is tried.
 */
const LOCK_MANAGER_MS = 2_000;
/** Maximum number of lock managers to try. If none of them responds, the lock is granted anyway. */
const MAX_LOCK_MANAGERS = 2;
/** How often to retry while waiting indefinitely for a lock, in milliseconds. */
const POLL_MS = 250;
/** How often {@linkcode takeWithin} retries a lock, in milliseconds. */
const SHORT_POLL_MS = 50;

export interface LocksOptions {
  nodeId: string;
  core: Pick<ClusterCore, "lockManagers">;
  network: Pick<PeerNetwork, "peer">;
  states: Pick<StateFetcher, "catchUp">;
}

export interface LockManagerOptions {
  /** How long each live lock manager has to respond, in milliseconds. Defaults to 2 s. */
  timeoutMs?: number;
  /**
   * Id of a node that must not act as the lock manager. All callers that lock the same key must pass the same
   * id.
   */
  without?: string;
}

/** Exclusive lease on a name or workload for the duration of an operation. */
export interface Lock {
  kind: "granted";
  /**
   * Id of another node whose state or records the previous holder of this lock has changed. Absent if there
   * is none.
   */
  changedOn?: string;
  /**
   * Updates the description of the lock's holder. Callers that are refused the same key receive this
   * description.
   */
  describe(holder: string): void;
  /**
   * Releases the lock. `nodeId` is the node whose state the operation changed; the next holder fetches
   * that state first.
   */
  release(nodeId?: string): Promise<void>;
}

/** Refusal of a lock whose key is already locked. `holder` describes the holder of the existing lock. */
export interface LockConflict {
  kind: "held";
  holder: string;
}

/**
 * Distributed locks for operations on names and workloads. For each key, one node is the lock manager, which
 * grants leases.
 */
export class Locks {
  /** Locks of the keys for which this node is the lock manager. */
  readonly table = new LockTable();
  readonly #options: LocksOptions;

  constructor(options: LocksOptions) {
    this.#options = options;
  }

  /**
   * Acquires a lock on `key`, and renews it until it is released. Meanwhile, other callers that ask for the
   * same key are refused, and receive the description in `holder`. If no lock manager responds in time, the
   * lock is granted anyway, and conflicts are resolved later.
   */
  async take(key: string, holder: string, options: LockManagerOptions = {}): Promise<Lock | LockConflict> {
    const { nodeId: selfId, states } = this.#options;
    const request = { key, token: crypto.randomUUID(), holder, leaseMs: LEASE_MS, nodeId: "" };
    const answer = await this.#ask(request, options);
    if (!answer.granted) return { kind: "held", holder: answer.holder };
    // Send one request at a time to the lock manager, because a renewal that arrives after the release would
    // acquire the lock again.
    const requests = new Mutex();
    const send = (fields: Partial<LockRequest> = {}) => {
      return requests.runExclusive(() => this.#ask({ ...request, ...fields }, { without: options.without }));
    };
    const renewal = repeat(() => void send(), { pauseMs: RENEW_MS });
    const changedOn = answer.nodeId === "" || answer.nodeId === selfId ? undefined : answer.nodeId;
    const lock: Lock = {
      kind: "granted",
      changedOn,
      describe(text) {
        request.holder = text;
        void send();
      },
      async release(nodeId = "") {
        renewal[Symbol.dispose]();
        await send({ leaseMs: 0, nodeId });
      },
    };
    if (changedOn !== undefined) await states.catchUp(changedOn);
    return lock;
  }

  /** Handles a lock request from any node, acting as the lock manager for the key. */
  handle(request: LockRequest): LockAnswer {
    return this.table.handle(performance.now(), request);
  }

  async #ask(
    request: LockRequest,
    { timeoutMs = LOCK_MANAGER_MS, without }: LockManagerOptions,
  ): Promise<LockAnswer> {
    const { core, network } = this.#options;
    const lockManagers = () =>
      core.lockManagers(request.key, MAX_LOCK_MANAGERS + 1).filter((id) => id !== without).slice(
        0,
        MAX_LOCK_MANAGERS,
      );
    for (const nodeId of lockManagers()) {
      if (nodeId === this.#options.nodeId) return this.handle(request);
      using stack = new DisposableStack();
      const failed = new AbortController();
      const timeout = stack.use(new AbortScope([failed.signal], { timeoutMs, ignoresStalls: true }));
      stack.use(
        repeat(() => lockManagers().includes(nodeId) || failed.abort(), { pauseMs: LOCK_MANAGER_MS }),
      );
      try {
        return await network.peer(nodeId).lock(create(LockRequestSchema, request), {
          signal: timeout.signal,
        });
      } catch {
        // The node that manages this lock may have just failed, so try the next node.
      }
    }
    return { granted: true, holder: "", nodeId: "" };
  }
}

/** Returns a disposable that releases the lock. `nodeId` is as in {@linkcode Lock.release}. */
export function releasing(lock: Pick<Lock, "release">, nodeId?: string): AsyncDisposable {
  return { [Symbol.asyncDispose]: () => lock.release(nodeId) };
}

/** Repeats `take` for up to `timeoutMs`, for locks that are held briefly. Returns the lock, or else the last refusal. */
export async function takeWithin(
  take: () => Promise<Lock | LockConflict>,
  { timeoutMs, signal }: { timeoutMs: number; signal?: AbortSignal },
): Promise<Lock | LockConflict> {
  const endMs = performance.now() + timeoutMs;
  for (;;) {
    const lock = await take();
    if (lock.kind === "granted" || performance.now() > endMs) return lock;
    await sleep(SHORT_POLL_MS, signal);
  }
}

/** Repeats `take` until its lock is granted. */
export async function waitForLock(
  take: () => Promise<Lock | LockConflict>,
  signal: AbortSignal,
): Promise<Lock> {
  for (;;) {
    const lock = await take();
    if (lock.kind === "granted") return lock;
    await sleep(POLL_MS);
    signal.throwIfAborted();
  }
}

/** Request to acquire, renew or release a lock on a key. Sent to the key's lock manager. */
export interface LockRequest {
  key: string;
  /** Random id of the lock. All requests for the same lock carry the same id. */
  token: string;
  /**
   * Description of the lock's holder. The lock manager reports it to other callers that ask for the same key.
   */
  holder: string;
  /** Duration of the lease, in milliseconds. Zero releases the lock. */
  leaseMs: number;
  /**
   * When the lock is released: the id of the node whose published state the lock's holder has changed, so
   * that the next holder can fetch that state first. Otherwise empty.
   */
  nodeId: string;
}

/** Response of a lock manager. */
export interface LockAnswer {
  granted: boolean;
  /** Description of the current holder if the lock is refused; empty if it is granted. */
  holder: string;
  /**
   * Id of the node whose published state was changed by the previous holder of this lock; empty if there is
   * none. The new holder must fetch that node's state before it continues, to see the change.
   */
  nodeId: string;
}

interface Entry {
  /**
   * Random id of the lock; empty after the lock is released. A released entry is kept for a while, so that
   * the next holder learns from `nodeId` which node's state to fetch first.
   */
  token: string;
  holder: string;
  nodeId: string;
  untilMs: number;
}

/**
 * Locks that this node has granted as lock manager, at most one per key. They prevent concurrent operations
 * on several nodes.
 *
 * Locks are not persisted. If the lock managers of a key change, a new manager may grant a lock although
 * another node still holds one. The cluster repairs the resulting conflict later.
 */
export class LockTable {
  readonly #entries = new Map<string, Entry>();

  get size(): number {
    return this.#entries.size;
  }

  /** Handles a node's request to acquire, renew or release a distributed lock. `nowMs` is monotonic time. */
  handle(nowMs: number, { key, token, holder, leaseMs, nodeId }: LockRequest): LockAnswer {
    let entry = this.#entries.get(key);
    if (entry !== undefined && entry.untilMs <= nowMs) entry = undefined;
    if (entry !== undefined && entry.token !== "" && entry.token !== token) {
      return { granted: false, holder: entry.holder, nodeId: "" };
    }
    const changed = nodeId || entry?.nodeId || "";
    // Delete the entry and insert it again below, so that the map stays ordered from least to most recently
    // used.
    this.#entries.delete(key);
    if (leaseMs > 0) this.#set(nowMs, key, { token, holder, nodeId: changed, untilMs: nowMs + leaseMs });
    else if (changed !== "") {
      this.#set(nowMs, key, { token: "", holder: "", nodeId: changed, untilMs: nowMs + RELEASED_LOCK_MS });
    }
    return { granted: true, holder: "", nodeId: changed };
  }

  #set(nowMs: number, key: string, entry: Entry): void {
    if (this.#entries.size >= MAX_LOCKS) this.#makeSpace(nowMs);
    this.#entries.set(key, entry);
  }

  #makeSpace(nowMs: number): void {
    for (const [key, { token, untilMs }] of this.#entries) {
      if (untilMs <= nowMs || token === "") this.#entries.delete(key);
    }
    if (this.#entries.size >= MAX_LOCKS) this.#entries.delete(this.#entries.keys().next().value!);
  }
}
