import type { Log } from "../../runtime/lib/log.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { compareValues, majorityOf, type Register } from "./core/register.ts";
import { type Electorate, nextVoters } from "./core/voter_choice.ts";
import type { VolumeCluster } from "./volume_cluster.ts";

/** Time for which a voter's node can be unreachable before another one takes its place, milliseconds. */
const REPLACE_VOTER_MS = 600_000;
/** Time that the record of a new value gets to arrive, and a joint step to end, before any node that knows it helps, milliseconds. */
const REPAIR_MS = 10_000;
/**
 * Time after which a voter forgets a removed volume, milliseconds. Until then it corrects a member that returns with the volume's
 * record. After a longer absence, members do not bring records back.
 */
const FORGET_MS = 30 * 86_400_000;

/** Dependencies of {@linkcode RegisterUpkeep}. */
export interface RegisterUpkeepParts {
  nodeId: string;
  cluster: VolumeCluster;
  nowMs: () => number;
  log: Log;
}

/** Keeps the voters of this node's volumes alive, and the records of all registers that it knows current. Sends nothing while they are. */
export class RegisterUpkeep {
  readonly #parts: RegisterUpkeepParts;
  /** Times since which voters are unreachable, by their id, on a monotonic clock in milliseconds. */
  readonly #awayMs = new Map<string, number>();

  constructor(parts: RegisterUpkeepParts) {
    this.#parts = parts;
  }

  /** Returns the possible voters of this node's volumes. */
  electorate(): Electorate {
    const { cluster } = this.#parts;
    const live = [cluster.registers.voter, ...cluster.voters()];
    const ids = new Map(live.map(({ id, nodeId }) => [nodeId, id]));
    for (const { id } of live) this.#awayMs.delete(id);
    return {
      live,
      stateOf: ({ id, nodeId }) => {
        if (id === live[0].id || ids.get(nodeId) === id) return "live";
        if (ids.has(nodeId) || cluster.isRevoked(nodeId)) return "gone";
        if (!this.#awayMs.has(id)) this.#awayMs.set(id, performance.now());
        return performance.now() - this.#awayMs.get(id)! < REPLACE_VOTER_MS ? "away" : "absent";
      },
    };
  }

  /** Checks all registers once. Never throws. */
  async run(signal: AbortSignal): Promise<void> {
    const { nodeId, cluster, nowMs, log } = this.#parts;
    const { registers, registers: { records, votes } } = cluster;
    if (cluster.isBehind) return;
    let electorate: Electorate | undefined;
    for (const { chosen: { id }, atMs } of votes.list()) {
      if (signal.aborted) return;
      const [value, published] = [records.get(id)!, records.published(id)];
      const isOwn = value.holder === nodeId;
      // Only the holder restores a missing record, because a voter may have missed the removal of the volume.
      const isLate = published !== undefined && compareValues(published, value) < 0;
      if (isLate ? Math.abs(nowMs() - atMs) > REPAIR_MS : published === undefined && isOwn) {
        await registers.publish(id);
      }
      // The node that has begun the step may be gone.
      if (value.joint !== undefined && Math.abs(nowMs() - atMs) > REPAIR_MS) await registers.read(value);
      if (isOwn) {
        await this.#replaceVoters(value, electorate ??= this.electorate()).catch((error) =>
          log.debug("cannot replace a voter yet", { volume: value.name, reason: reasonOf(error) })
        );
      } else if (value.joint === undefined && published === undefined && nowMs() - atMs > FORGET_MS) {
        if (value.holder === "" || !value.voters.some((voter) => voter.id === votes.id)) votes.forget(id);
      }
    }
  }

  async #replaceVoters(known: Register, electorate: Electorate): Promise<void> {
    const { nodeId, cluster } = this.#parts;
    const update = (current: Register) => {
      const voters = current.holder === nodeId ? nextVoters(current.voters, electorate) : undefined;
      return voters && { ...current, voters };
    };
    for (let value = known; update(value) !== undefined;) {
      const states = value.voters.map((voter) => electorate.stateOf(voter));
      if (states.filter((state) => state === "live").length >= majorityOf(value)) {
        // That would undo a step in progress.
        if (value.joint !== undefined) return;
        value = await cluster.registers.change(value, update);
      } else if (
        states.filter((state) => state !== "gone").length < majorityOf(value) && cluster.hasMajority
      ) {
        // No majority can ever form again, because an operator has revoked or reinstalled its nodes.
        value = await cluster.registers.force(value, update);
        if (value.joint !== undefined) return;
      } else return;
    }
  }
}
