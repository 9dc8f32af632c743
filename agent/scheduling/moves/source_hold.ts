import type { Client } from "@connectrpc/connect";
import type { TransferredVolume, TransferService } from "../../../proto/gen/hypercore/v1/transfer_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { MAX_GRACE_MS } from "../../spec/limits.ts";
import type { NodeIdentity } from "../../trust/beacon/identity.ts";
import { signCommand } from "../../trust/beacon/signed_command.ts";
import type { Companion, ReceiveOptions, SourceLease } from "../placement/local_node.ts";

/**
 * Duration of the lease that keeps a workload stopped on the source node during its move, in milliseconds.
 * When the lease expires, the source node restarts the workload. This node stops its own instance earlier,
 * after {@linkcode SILENCE_MS}, so that two instances never run at once.
 */
const LEASE_MS = 30_000;
/**
 * During a move to this node, a lease keeps the workload stopped on the source node. `RENEW_MS` is the
 * interval between its renewals. After `SILENCE_MS` without a successful renewal, this node stops its own
 * instance of the workload. Both are in milliseconds.
 */
const [RENEW_MS, SILENCE_MS] = [3_000, 12_000];
/**
 * Timeout of a `Hold` call, in milliseconds. The call waits until the workload has stopped, so the timeout
 * exceeds any grace period.
 */
const HOLD_TIMEOUT_MS = MAX_GRACE_MS + 60_000;

type Source = Pick<Client<typeof TransferService>, "hold" | "renew">;

export interface SourceHoldOptions extends ReceiveOptions {
  volumes: readonly Pick<TransferredVolume, "name">[];
  identity: Pick<NodeIdentity, "nodeId" | "sign">;
  /**
   * Returns whether the move to this node is committed. From then on, the source node keeps its own instance
   * of the workload stopped, until that instance is removed.
   */
  isSettled(): boolean;
  /**
   * Called if the move is abandoned before it was committed. Runs during disposal, while the lease still
   * keeps the workload stopped on the source node.
   */
  beforeEnd(): Promise<void> | undefined;
}

/**
 * During a move, keeps a workload stopped on the node that it is leaving, by renewing a lease on that node
 * until disposal.
 */
export class SourceHold implements SourceLease {
  generation: number;
  readonly #source: Source;
  readonly #options: SourceHoldOptions;
  readonly #lost = new AbortController();
  readonly #scope: AbortScope;

  constructor(
    source: Source,
    options: SourceHoldOptions,
  ) {
    this.generation = options.generation;
    this.#source = source;
    this.#options = options;
    this.#scope = new AbortScope([options.signal, this.#lost.signal]);
  }

  get volumes(): string[] {
    return this.#options.volumes.map(({ name }) => name);
  }

  get signal(): AbortSignal {
    return this.#scope.signal;
  }

  async begin(): Promise<void> {
    const { id, companions, generation, from, identity } = this.#options;
    const { signal } = this;
    const command = { call: "TransferService/Hold", id, generation, to: from } as const;
    const headers = signCommand(identity, command, Date.now());
    const group = { companionIds: idsOf(companions), volumes: this.volumes };
    const held = await this.#source.hold(
      { ...this.#lease(LEASE_MS), ...group },
      { signal, timeoutMs: HOLD_TIMEOUT_MS, headers },
    );
    this.generation = Number(held.generation);
    void this.#renew();
  }

  /** Throws unless the source node still keeps the workload stopped. */
  async confirm(): Promise<void> {
    await this.#source.renew(this.#lease(LEASE_MS), { signal: this.signal, timeoutMs: SILENCE_MS });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const isSettled = this.#options.isSettled();
    if (!isSettled) await this.#options.beforeEnd();
    this.#lost.abort(refusal(this.#options.id, "the move has ended"));
    this.#scope[Symbol.dispose]();
    // The move was not committed, so let the source node restart the workload at once. Renewing the lease
    // with a duration of zero ends it. If this call fails, the lease expires by itself.
    if (!isSettled) await this.#source.renew(this.#lease(0), { timeoutMs: RENEW_MS }).catch(() => {});
  }

  /**
   * Renews the lease until it is lost or disposed. Sends each renewal without waiting for the previous one,
   * so that late responses on a slow link or a busy machine still count.
   */
  async #renew(): Promise<void> {
    const { signal } = this.#lost;
    const lose = () => this.#lost.abort(silence(this.#options.id));
    let renewedMs = performance.now();
    let deadline = setTimeout(lose, SILENCE_MS);
    await repeat(() => {
      const sentMs = performance.now();
      this.#source.renew(this.#lease(LEASE_MS), { signal, timeoutMs: SILENCE_MS }).then(() => {
        if (signal.aborted || sentMs < renewedMs) return;
        renewedMs = sentMs;
        clearTimeout(deadline);
        deadline = setTimeout(lose, renewedMs + SILENCE_MS - performance.now());
      }, (error) => {
        const isRefused = error instanceof RuntimeError && ["precondition", "not-found"].includes(error.code);
        if (isRefused) this.#lost.abort(error);
      });
    }, { pauseMs: RENEW_MS, signal }).ended;
    clearTimeout(deadline);
  }

  #lease(leaseMs: number) {
    return { id: this.#options.id, generation: BigInt(this.generation), leaseMs };
  }
}

/** Returns the ids of the workloads that move together with another workload. */
export function idsOf(groupMembers: readonly Companion[] = []): string[] {
  return groupMembers.map(({ id }) => id);
}

/** Creates the error of a move that this node cannot receive. */
export function refusal(id: string, reason: string): RuntimeError {
  return cannot(`move workload "${id}" to this node`, "precondition", reason);
}

function silence(id: string): RuntimeError {
  const reason = `the node that has it has not responded for ${SILENCE_MS / 1_000} s`;
  const hint = "check the load of both nodes and the link between them";
  return cannot(`move workload "${id}" to this node`, "unavailable", `${reason}; ${hint}`);
}
