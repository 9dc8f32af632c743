import { AbortScope, SingleFlight } from "../../../runtime/lib/async.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { BRIEF_PROBES, LONG_PROBES, type ProbeSeries } from "../../cluster/state/machine_probe.ts";
import { mirrorsInSync } from "../volumes/core/mirroring.ts";
import type { Register } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";
import {
  type Evidence,
  isWell,
  judge,
  judgeBriefly,
  KEEP_VERDICT_MS,
  type Verdict,
  VERDICTS,
  witnessesOf,
} from "./core/verdict.ts";

/**
 * Timeout for a witness node's judgment of whether a volume's primary or its mirror is unreachable, in
 * milliseconds.
 */
const VERDICT_MS = 8_000;

/**
 * Asks the witness nodes whether this node, a volume's primary, or its mirrors are at fault. Returns the
 * first answer other than `unsure`, or undefined if no witness responds.
 */
export async function askWitnesses(
  { nodes, signal, log }: MirrorContext,
  register: Register,
): Promise<Verdict | undefined> {
  using scope = new AbortScope([signal], { timeoutMs: VERDICT_MS, ignoresStalls: true });
  const decided = new AbortController();
  using calls = new AbortScope([scope.signal, decided.signal]);
  let result: Verdict | undefined;
  await Promise.all(
    witnessesOf(register).map(async (nodeId) => {
      const verdict = await nodes.client(nodeId).judge({ register }, { signal: calls.signal }).then(
        ({ verdict }) => VERDICTS.find((each) => each === verdict),
        onFailure(log).debug(
          "a node that was asked whether the primary or its mirror is at fault does not respond",
          { nodeId },
        ),
      );
      if (verdict === undefined || decided.signal.aborted) return;
      result = verdict;
      if (verdict !== "unsure") decided.abort();
    }),
  );
  return result;
}

/**
 * Lets this node's mirrors take over from a primary that is at fault for stalled writes. Implemented by
 * `Takeovers`.
 */
interface Successor {
  relieve(verdict: { holder: string; witness: string }): void;
}

/**
 * When the writes from another node to its mirrors stall, judges whether that node or the mirrors are at
 * fault. Measures the connections to both, and applies the rules in `core/verdict.ts`.
 */
export class Witness {
  readonly #context: MirrorContext;
  readonly #takeovers: Successor;
  /**
   * The checks in progress of whether a volume's primary or its mirrors are at fault. Volumes with the same
   * primary and mirror nodes share one check.
   */
  readonly #judgements = new SingleFlight<Verdict, never>();
  /**
   * Cache of this node's recent verdicts, as a third party, that a volume's primary node and not its mirrors
   * is at fault. The key is made of the ids of the nodes involved. `successors` are the mirror nodes that
   * were healthy, and `untilMs` is the monotonic time at which the verdict expires.
   */
  readonly #kept = new Map<string, { successors: string[]; untilMs: number }>();

  constructor(context: MirrorContext, takeovers: Successor) {
    this.#context = context;
    this.#takeovers = takeovers;
  }

  /**
   * Judges whether a volume's primary or its in-sync mirrors are at fault. If it is the primary, tells the
   * mirrors to take over, even if the primary never receives the verdict.
   */
  async judge(value: Register): Promise<Verdict> {
    const mirrors = mirrorsInSync(value);
    const nodeIds = mirrors.map(({ nodeId }) => nodeId).sort();
    if (nodeIds.join() === this.#context.nodeId && await this.#hasFailed(mirrors[0].id)) return "mirror";
    const key = [value.holder, ...nodeIds].join();
    return await this.#judgements.join(key, () => this.#judge(value, { key, nodeIds }), {});
  }

  async #judge(value: Register, { key, nodeIds }: { key: string; nodeIds: string[] }): Promise<Verdict> {
    const { nodeId: selfId, nodes, note } = this.#context;
    const others = nodeIds.filter((id) => id !== selfId);
    const probed = [value.holder, ...others];
    for (const [each, { successors, untilMs }] of this.#kept) {
      if (performance.now() > untilMs || !successors.every((id) => nodes.isLive(id))) this.#kept.delete(each);
    }
    let successors = this.#kept.get(key)?.successors;
    if (successors === undefined) {
      const early = judgeBriefly(await this.#measure(probed, BRIEF_PROBES));
      if (early !== undefined) return early;
      const evidence = await this.#measure(probed, LONG_PROBES);
      const verdict = judge(evidence);
      if (verdict !== "holder") return verdict;
      successors = nodeIds.filter((id) => id === selfId || isWell(evidence.mirrors[others.indexOf(id)]));
      this.#kept.set(key, { successors, untilMs: performance.now() + KEEP_VERDICT_MS });
      const percent = Math.round(100 * evidence.holder.loss);
      note(
        `node "${value.holderName}" has missed ${percent} % of the probes, so its mirrors are asked to take over`,
        undefined,
      );
    }
    await Promise.all(successors.map((nodeId) => this.#tell(nodeId, value.holder)));
    return "holder";
  }

  /**
   * Probes a volume's primary, which is the first of `nodeIds`, and its mirrors. Stops as soon as the
   * primary's probes are done, because the volume's writes are blocked until there is a result.
   */
  async #measure(nodeIds: string[], series: ProbeSeries): Promise<Evidence> {
    const { nodes, signal } = this.#context;
    const ended = new AbortController();
    using scope = new AbortScope([signal, ended.signal]);
    const [holder, ...mirrors] = await Promise.all(nodeIds.map(async (nodeId, index) => {
      const isResponsive = nodes.isResponsive(nodeId, scope.signal);
      const loss = await nodes.loss(nodeId, { ...series, signal: scope.signal });
      if (index === 0) ended.abort();
      return { loss, isResponsive: await isResponsive };
    }));
    signal.throwIfAborted();
    return { holder, mirrors };
  }

  /**
   * Returns whether this node's copy of a volume is known to be unable to accept writes, because it is
   * missing, has failed or is shut down.
   */
  async #hasFailed(copyId: string): Promise<boolean> {
    const { files } = this.#context;
    return files.isShutDown || !await files.has(copyId) ||
      (await files.get(copyId).mirror.state()).kind === "failed";
  }

  /**
   * Tells a mirror's node to take over the volumes of the primary `holder`. A failure is only logged, because
   * the call is repeated the next time that primary asks who is at fault.
   */
  async #tell(nodeId: string, holder: string): Promise<void> {
    const { nodeId: selfId, nodes, signal, log } = this.#context;
    if (nodeId === selfId) return this.#takeovers.relieve({ holder, witness: selfId });
    await nodes.client(nodeId).relieve({ holder }, { signal, timeoutMs: VERDICT_MS }).catch(
      onFailure(log).warn("cannot ask a mirror to take over", { nodeId }),
    );
  }
}
