import { setTimeout } from "node:timers/promises";
import { create } from "@bufbuild/protobuf";
import { ClaimRequestSchema } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { AbortScope } from "../../runtime/lib/async.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import { type ClaimAnswer, ClaimLedger, type ClaimRequest } from "../cluster/core/lock_table.ts";
import type { StateFetcher } from "../cluster/state_fetcher.ts";
import type { PeerNetwork } from "../peer/mod.ts";

/** Lease duration of a claim, milliseconds. The holder renews the lease; if the holder's node fails, the claim expires. */
export const LEASE_MS = 15_000;
const RENEW_MS = 5_000;
/** Timeout of a request to an arbiter, milliseconds. After a timeout, the next arbiter is tried. */
const ARBITER_MS = 2_000;
/** Maximum number of arbiters to try. If none of them responds, the claim is granted without one. */
const MAX_ARBITERS = 2;
/** Interval at which {@linkcode patiently} asks again, milliseconds. */
const POLL_MS = 250;

/** Dependencies of {@linkcode Claims}. */
export interface ClaimParts {
  nodeId: string;
  core: Pick<ClusterCore, "arbiters">;
  network: Pick<PeerNetwork, "peer">;
  states: Pick<StateFetcher, "catchUp">;
}

/** Exclusive lease on a name or workload for the duration of an operation. */
export interface Claim {
  kind: "granted";
  /** Id of another node whose state or records were changed under the previous claim on this key; absent if there is none. */
  changedOn?: string;
  /** Updates the description of the claim's holder. Other claimants of the same key receive it when they are refused. */
  describe(holder: string): void;
  /**
   * Releases the claim. `nodeId` is the node whose state the operation changed; the next claimant fetches
   * that state first.
   */
  release(nodeId?: string): Promise<void>;
}

/** Refusal of a claim whose key is already claimed. `holder` describes the holder of the existing claim. */
export interface ClaimConflict {
  kind: "held";
  holder: string;
}

/** Distributed locks for operations on names and workloads. One node per key is the arbiter, which grants leases. */
export class Claims {
  /** Claims of the keys for which this node is the arbiter. */
  readonly ledger = new ClaimLedger();
  readonly #parts: ClaimParts;

  constructor(parts: ClaimParts) {
    this.#parts = parts;
  }

  /**
   * Acquires a claim on `key`, and renews it until it is released. Meanwhile, other claimants of the same key are refused, and
   * receive the description in `holder`. If no arbiter responds in time, the claim is granted anyway, and conflicts are resolved
   * later.
   */
  async take(key: string, holder: string): Promise<Claim | ClaimConflict> {
    const { nodeId: selfId, states } = this.#parts;
    const request = { key, claimant: crypto.randomUUID(), holder, leaseMs: LEASE_MS, nodeId: "" };
    const answer = await this.#ask(request);
    if (!answer.granted) return { kind: "held", holder: answer.holder };
    // One request at a time, because a renewal after the release would acquire the claim again.
    let last: Promise<unknown> = Promise.resolve();
    const send = (fields: Partial<ClaimRequest> = {}) => {
      return last = last.then(() => this.#ask({ ...request, ...fields }));
    };
    const renewal = setInterval(send, RENEW_MS);
    const changedOn = answer.nodeId === "" || answer.nodeId === selfId ? undefined : answer.nodeId;
    const claim: Claim = {
      kind: "granted",
      changedOn,
      describe(text) {
        request.holder = text;
        void send();
      },
      async release(nodeId = "") {
        clearInterval(renewal);
        await send({ leaseMs: 0, nodeId });
      },
    };
    if (changedOn !== undefined) await states.catchUp(changedOn);
    return claim;
  }

  /** Handles a claim request from this node or another one, as the arbiter of its key. */
  handle(request: ClaimRequest): ClaimAnswer {
    return this.ledger.handle(performance.now(), request);
  }

  async #ask(request: ClaimRequest): Promise<ClaimAnswer> {
    const { core, network } = this.#parts;
    for (const nodeId of core.arbiters(request.key, MAX_ARBITERS)) {
      if (nodeId === this.#parts.nodeId) return this.handle(request);
      using timeout = new AbortScope([], { timeoutMs: ARBITER_MS, ignoresStalls: true });
      try {
        return await network.peer(nodeId).claim(create(ClaimRequestSchema, request), {
          signal: timeout.signal,
        });
      } catch {
        // An older agent, or a node that has just failed: try the next one.
      }
    }
    return { granted: true, holder: "", nodeId: "" };
  }
}

/** Repeats `take` until its claim is granted. */
export async function patiently(
  take: () => Promise<Claim | ClaimConflict>,
  signal: AbortSignal,
): Promise<Claim> {
  for (;;) {
    const claim = await take();
    if (claim.kind === "granted") return claim;
    await setTimeout(POLL_MS);
    signal.throwIfAborted();
  }
}
