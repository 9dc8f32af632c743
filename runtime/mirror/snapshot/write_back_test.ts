import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { sleep } from "../../lib/async.ts";
import { type Flushable, WriteBack } from "./write_back.ts";

const MIB = 2 ** 20;
const { signal } = new AbortController();

Deno.test("rounds of flushes leave little of a large cache for the pause", async () => {
  const paused = await pauseOf({ dirtyBytes: 1_000 * MIB, diskPerTick: MIB, writerPerTick: MIB / 2 });
  assert.deepEqual([paused.isFlushed, paused.commits], [true, 0]);
  assert.ok(paused.writtenBytes <= 20 * MIB);
});

Deno.test("the pause does not grow with the cache of a writer that outruns the disk", async () => {
  const rates = { diskPerTick: MIB, writerPerTick: MIB };
  const paused = await pauseOf({ ...rates, dirtyBytes: 100 * MIB });
  assert.deepEqual([paused.isFlushed, paused.commits], [false, 1]);
  assert.deepEqual(await pauseOf({ ...rates, dirtyBytes: 1_000 * MIB }), paused);
});

Deno.test("a small rest is flushed, however slow the disk is", async () => {
  assert.ok((await pauseOf({ dirtyBytes: MIB, diskPerTick: 4_096, writerPerTick: 4_096 })).isFlushed);
});

/** Returns what happens in the pause. The rates are bytes per 10 ms. */
async function pauseOf(
  { dirtyBytes, diskPerTick, writerPerTick }: Record<"dirtyBytes" | "diskPerTick" | "writerPerTick", number>,
) {
  using time = new FakeTime();
  let writtenBytes = 0, commits = 0;
  const volume: Flushable = {
    async flush(signal) {
      for (let left = dirtyBytes; left > 0; left -= diskPerTick) {
        await sleep(10, signal);
        writtenBytes += diskPerTick;
        dirtyBytes += writerPerTick - diskPerTick;
      }
    },
    commit: () => Promise.resolve(void commits++),
    writtenBytes: () => writtenBytes,
  };
  const writeBack = new WriteBack(volume);
  const finished = writeBack.converge(signal).then(() => {
    writtenBytes = writerPerTick = 0;
    return writeBack.finish(signal);
  });
  return { isFlushed: await time.run(finished) === undefined, writtenBytes, commits };
}
