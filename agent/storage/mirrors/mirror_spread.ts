import { copiesOf } from "../volumes/core/mirroring.ts";
import type { Register } from "../volumes/core/register.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";

/**
 * Spreads the mirrors of this node's volumes. If this node fails, its workloads start where their mirrors
 * are, so the mirrors are divided evenly among the other nodes. Ties are broken by the total number of copies
 * on each node.
 */
export class MirrorSpread {
  readonly #nodeId: string;
  readonly #records: Pick<VolumeRecords, "registers">;
  /** Nodes on which mirrors are being created, by volume id. */
  readonly #adding = new Map<string, string>();

  constructor(options: { nodeId: string; records: Pick<VolumeRecords, "registers"> }) {
    this.#nodeId = options.nodeId;
    this.#records = options.records;
  }

  /**
   * Sorts candidate nodes for a new mirror: the node with the fewest mirrors of this node's volumes comes
   * first. Ties are broken by the number of mirrors of all volumes, then by the given order.
   */
  emptiestFirst<N extends { id: string }>(nodes: readonly N[]): N[] {
    const registers = this.#records.registers().filter(({ holder }) => holder !== "");
    const nodesOf = (value: Register) => [
      ...new Set([...copiesOf(value).map(({ nodeId }) => nodeId), this.#adding.get(value.id)]),
    ];
    const count = (some: Register[]) => {
      const byNode = Map.groupBy(some.flatMap(nodesOf), (nodeId) => nodeId);
      return ({ id }: N) => byNode.get(id)?.length ?? 0;
    };
    const own = count(registers.filter(({ holder }) => holder === this.#nodeId));
    const all = count(registers);
    return nodes.toSorted((a, b) => own(a) - own(b) || all(a) - all(b));
  }

  /** Returns the id of the node on which a mirror of a volume is being created, if any. */
  expected(volumeId: string): string | undefined {
    return this.#adding.get(volumeId);
  }

  /**
   * Notes that a mirror of a volume is being created on a node, so that the choice of nodes for other mirrors
   * takes it into account. The note lasts until the result is disposed.
   */
  expect(volumeId: string, nodeId: string): Disposable {
    this.#adding.set(volumeId, nodeId);
    return { [Symbol.dispose]: () => void this.#adding.delete(volumeId) };
  }
}
