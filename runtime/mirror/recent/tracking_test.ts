import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { BLOCK_BYTES, MAX_COPY_BYTES, type Peer, type RecentWrites } from "../contract.ts";
import type { PeerLink } from "../peer_link.ts";
import { compareParts } from "../resync/comparison.ts";
import { MemoryImage } from "../testing/memory_image.ts";
import { FULL_SPEED } from "../testing/store_node.ts";
import { withRecentWrites, WriteTracking } from "./tracking.ts";

const { signal } = FULL_SPEED;

Deno.test("bitmaps are settled after a drain, and only when they are due", async () => {
  const tracking = new WriteTracking(), steps: string[] = [];
  const peers = ["a", "b"].map((id) =>
    fake<Peer>({
      id,
      track: ({ isSettled }) => Promise.resolve(void steps.push(isSettled ? "settle" : "start")),
    })
  );
  const renew = async (backEnd: string, { writtenBytes = 0, isSame = true } = {}) => {
    const drain = () => {
      steps.push("drain");
      return Promise.resolve(isSame);
    };
    await tracking.renewIfDue(peers, { backEnd, writtenBytes, drain, signal });
    return steps.splice(0).join();
  };
  const whole = "start,start,drain,settle,settle";
  assert.equal(await renew("first", { isSame: false }), "start,start,drain");
  assert.equal(await renew("first"), whole);
  assert.equal(await renew("second"), whole);
  assert.equal(await renew("second", { writtenBytes: 1 << 20 }), "");
  assert.equal(await renew("second", { writtenBytes: 1 << 30 }), whole);
});

Deno.test("only recent writes are compared if both are of the same back end", async () => {
  const image = new MemoryImage(MAX_COPY_BYTES), other = image.clone(), all = [1, 3, 5, 2e6, 9e6];
  await other.write(all, new Uint8Array(all.length * BLOCK_BYTES).fill(1));
  const peer = fake<Peer>({
    listData: (range) => other.listData([range]),
    checksums: (blocks) => other.checksums(blocks),
  });
  const compared = async (own?: RecentWrites, recent?: RecentWrites) => {
    const found: number[] = [];
    await withRecentWrites(async (_, options) => {
      for await (const { blocks } of compareParts(peer, options)) found.push(...blocks);
    }, { link: fake<PeerLink>({ peer, recent }), own, options: { ...FULL_SPEED, image } });
    return found;
  };
  // The long range is that of a trim.
  const own = { backEnd: "a", ranges: [{ first: 3, count: 2 }, { first: 1e6, count: 5e6 }] };
  const theirs = { backEnd: "a", ranges: [{ first: 4, count: 2 }, { first: 2e6, count: 1 }] };
  assert.deepEqual(await compared(own, theirs), [3, 4, 5, 2e6]);
  for (const pair of [[own], [undefined, theirs], [own, { ...theirs, backEnd: "b" }], []]) {
    assert.deepEqual(await compared(pair[0], pair[1]), all);
  }
});
