import type { Random } from "../../../../gossip/random.ts";
import { MAX_WITNESSES, WITNESS_RETRY_MS } from "../limits.ts";

/**
 * Number of other nodes that must confirm that a node has failed. In small clusters, half of the members
 * suffice.
 */
const AGREEING = 3;

/** Request that asks a witness (`nodeId`) which of the nodes in `about` it cannot reach. */
export interface WitnessQuestion {
  nodeId: string;
  /** Ids of the nodes that appear to have failed. */
  about: readonly string[];
}

interface Case {
  /**
   * Time when the node's failure was detected. Witnesses' responses about an earlier failure of the same node
   * are discarded.
   */
  deadMs: number;
  askedMs: number;
  /**
   * The answers of the other nodes that were asked about the failed node, by their id: true if that node
   * cannot reach it either.
   */
  answers: Map<string, boolean>;
}

/**
 * Confirms a node's failure before its workloads are rescheduled: tries to contact the failed node, and asks
 * other nodes (witnesses) whether they can reach it.
 *
 * This prevents false positives in two cases:
 * - The local node's own link is defective, possibly in only one direction.
 * - Members reappear one by one after a partition.
 */
export class Witnesses {
  readonly #random: Random;
  readonly #cases = new Map<string, Case>();
  readonly #wanted = new Set<string>();

  constructor(random: Random) {
    this.#random = random;
  }

  /** Number of nodes whose failure this node has asked other nodes (witnesses) to confirm. */
  get size(): number {
    return this.#cases.size;
  }

  /**
   * Reports whether a node's failure is confirmed: the node itself does not respond, and enough other nodes
   * (witnesses) cannot reach it either. How many are needed depends on the number of members, `known`. If the
   * failure is not confirmed, {@linkcode due} returns further questions to send to witnesses.
   */
  agree(nodeId: string, options: { deadMs: number; known: number; nowMs: number }): boolean {
    const { deadMs, known, nowMs } = options;
    let each = this.#cases.get(nodeId);
    if (each === undefined || each.deadMs !== deadMs) {
      this.#cases.set(nodeId, each = { deadMs, askedMs: -Infinity, answers: new Map() });
    }
    let agreeing = 0;
    for (const isDead of each.answers.values()) if (isDead) agreeing++;
    const isAgreed = !each.answers.has(nodeId) && agreeing >= Math.min(AGREEING, Math.floor(known / 2)) &&
      agreeing * 2 >= each.answers.size;
    const hadTime = nowMs - each.askedMs >= WITNESS_RETRY_MS;
    if (isAgreed && each.askedMs > -Infinity) return hadTime;
    if (hadTime) this.#wanted.add(nodeId);
    return false;
  }

  /**
   * Returns the questions to send now, each asking another node whether it can reach the nodes that seem to
   * have failed. Records them as sent. `others` returns the live nodes except this one.
   */
  due(nowMs: number, others: () => string[]): WitnessQuestion[] {
    if (this.#wanted.size === 0) return [];
    const about = [...this.#wanted];
    this.#wanted.clear();
    for (const id of about) {
      const each = this.#cases.get(id)!;
      each.askedMs = nowMs;
      // Before asking again whether the node has failed, discard the earlier answers that said it was still
      // reachable, because they may be outdated.
      for (const [witness, isDead] of each.answers) if (!isDead) each.answers.delete(witness);
    }
    // Choose the nodes to ask whether they can reach the suspected nodes. Prefer those that have recently
    // confirmed another node's failure, because connections to them are already open, and opening a
    // connection is the expensive part.
    const confirming = [...this.#cases].filter(([id]) => !about.includes(id)).map(([, { answers }]) =>
      answers
    );
    const live = others();
    const chosen = live.filter((id) => confirming.some((answers) => answers.get(id))).slice(0, AGREEING + 1);
    const rest = live.filter((id) => !chosen.includes(id));
    while (chosen.length < MAX_WITNESSES && rest.length > 0) {
      chosen.push(...rest.splice(this.#random.int(rest.length), 1));
    }
    return [
      ...about.map((nodeId) => ({ nodeId, about: [nodeId] })),
      ...chosen.map((nodeId) => ({ nodeId, about })),
    ];
  }

  /**
   * Records a node's answer on whether it can reach nodes that appear to have failed; see {@linkcode due}.
   * `unreachable` lists the nodes that it cannot reach.
   */
  answered({ nodeId, about }: WitnessQuestion, unreachable: readonly string[]): void {
    for (const id of about) this.#cases.get(id)?.answers.set(nodeId, unreachable.includes(id));
  }

  /**
   * Discards the other nodes' answers on whether a node has failed. Called when that node is reachable again
   * or was removed.
   */
  forget(nodeId: string): void {
    this.#cases.delete(nodeId);
    this.#wanted.delete(nodeId);
  }
}
