import assert from "node:assert/strict";
import { blocksOf } from "../resync/block_ranges.ts";
import { BLOCK_BYTES } from "../contract.ts";
import { MemoryBlockStore } from "./memory_store.ts";
import { storeContract } from "./store_contract.ts";
import { StoreNode } from "./store_node.ts";

Deno.test("the block store in memory meets the contract", async (t) => {
  const network = new Set<MemoryBlockStore>();
  await using a = new MemoryNode("a", network), b = new MemoryNode("b", network);
  await storeContract(t, [a, b]);
});

class MemoryNode extends StoreNode implements AsyncDisposable {
  readonly store: MemoryBlockStore;
  readonly #dir: string;

  constructor(id: string, network: Set<MemoryBlockStore>) {
    const dir = Deno.makeTempDirSync({ prefix: "hc-copy-" });
    super(id, { dir, address: "127.0.0.1" });
    this.#dir = dir;
    this.store = new MemoryBlockStore(network);
  }

  snapshot(): Promise<() => Promise<void>> {
    const copy = this.store.copy(this.id, this.image), saved = copy.image.clone();
    return Promise.resolve(async () => {
      await this.store.abort(this.id);
      copy.image = saved;
    });
  }

  async assertEqualTo(other: this): Promise<void> {
    const sums = async ({ copy: { mirror } }: this) =>
      mirror.checksums(blocksOf({ first: 0, count: (await mirror.inspect()).sizeBytes / BLOCK_BYTES }));
    assert.deepEqual(await sums(this), await sums(other));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.store.abort(this.id);
    await Deno.remove(this.#dir, { recursive: true });
  }
}
