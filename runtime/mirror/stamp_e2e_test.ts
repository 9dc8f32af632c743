import assert from "node:assert/strict";
import { DEADLINE_MS, until } from "../../tests/support/until.ts";
import { run } from "./context.ts";
import { type Peer, TRAILER_BYTES } from "./contract.ts";
import { Image } from "./image.ts";
import { encodeStamp, STAMP_BYTES } from "./stamp.ts";
import { SystemCalls } from "./system_calls.ts";
import { type CopyNode, copyNodes } from "./testing/qemu_nodes.ts";
import { FULL_SPEED } from "./testing/store_node.ts";

const sizeBytes = 16 << 20;
const { signal } = FULL_SPEED;

Deno.test("a copy that returns from a snapshot gets all writes again", async (t) => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false });
  const [a, b] = nodes, { primary } = a.copy;
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  const write = (name: string) =>
    run(["dd", "if=/dev/urandom", `of=${a.data}/${name}`, "bs=256K", "count=1", "conv=fsync"]);
  /** Lets the mirror leave and join. Returns whether everything was compared. */
  const rejoin = async (peer: Peer = b) => {
    b.asked.checksums = 0;
    await primary.serve([]);
    await primary.resync(peer, FULL_SPEED);
    await primary.serve([peer]);
    const isCompared = b.asked.checksums > 0;
    assert.deepEqual(await primary.compare(b, FULL_SPEED), []);
    return isCompared;
  };
  for (const node of nodes) await node.copy.create({ sizeBytes, isBlank: node !== a });

  await step("an image gets a trailer at its first mount, whatever its last sector is", async () => {
    await run(["dd", `of=${a.image}`, `seek=${sizeBytes / STAMP_BYTES - 1}`, "conv=notrunc"], {
      stdin: encodeStamp({ mountId: "of-a-workload", epoch: 1, counter: 9, atMs: 0 }),
    });
    assert.equal(await stampOf(a), undefined);
    await primary.resync(b, FULL_SPEED);
    await a.mount([b]);
    const stamp = { ...await stampOf(a), counter: 2 };
    const { hashedBlocks: _, ...report } = await b.inspect(signal);
    assert.deepEqual(report, {
      stamp,
      isUninterrupted: true,
      sizeBytes: sizeBytes + TRAILER_BYTES,
    });
  });

  await step("a bitmap does not count for a mirror from before its checkpoint", async () => {
    const restore = await b.snapshot();
    await write("one");
    await until("a checkpoint has ended", async () => {
      await primary.check(DEADLINE_MS);
      return (await stampOf(b))!.counter > 3;
    });
    await restore();
    assert.ok(await rejoin());
  });

  await step("an interrupted resync continues, but not with a snapshot of its target", async () => {
    await primary.serve([]);
    await primary.resync(b, FULL_SPEED);
    assert.ok((await stampOf(b))!.isIncomplete);
    const restore = await b.snapshot();
    await write("two");
    b.asked.checksums = 0;
    await primary.resync(b, FULL_SPEED);
    assert.equal(b.asked.checksums, 0);
    await restore();
    await assert.rejects(primary.serve([b]), {
      peerId: b.id,
      message: /no longer accepts writes|has not finished its resync/,
    });
    assert.ok(await rejoin());
  });

  await step("a mirror that cannot tell its stamp is compared", async () => {
    assert.ok(
      await rejoin({
        ...b,
        inspect: () => Promise.resolve({ isUninterrupted: false, hashedBlocks: 0, sizeBytes: 0 }),
      }),
    );
  });

  await step("an image with a damaged superblock does not grow with each mount", async () => {
    await primary.abort();
    await run(["dd", `of=${a.image}`, "bs=1", "seek=1028", "conv=notrunc"], { stdin: "huge" });
    const calls = new SystemCalls();
    await new Image(a.image, calls).addTrailer({ mountId: "next", epoch: 2 });
    assert.equal((await a.inspect(signal)).sizeBytes, sizeBytes + TRAILER_BYTES);
  });
});

async function stampOf(node: CopyNode) {
  return (await node.inspect(signal)).stamp;
}
