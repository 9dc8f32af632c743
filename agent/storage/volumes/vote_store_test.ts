import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { MemoryRecordDisk } from "../../cluster/records/testing.ts";
import { firstValue } from "./core/epochs.ts";
import { VoteStore } from "./vote_store.ts";

const HOLDING = { holder: "n1", holderName: "n1", copyId: "c" };
const base = firstValue({ id: "a", name: "pg", createdAtMs: 1, ...HOLDING }, [{ id: "v", nodeId: "n1" }]);
const ballot = (round: number) => ({ round, proposer: "p" });
const open = (disk: MemoryRecordDisk) => VoteStore.open({ disk, nowMs: () => 1, log: silentLog });

Deno.test("a voter keeps its id and its promises after compactions and torn writes", async () => {
  const disk = new MemoryRecordDisk();
  const first = await open(disk);
  for (let round = 1; round <= 1_100; round++) await first.vote({ base, ballot: ballot(round) });
  assert(disk.content!.length < disk.written.appended / 4);
  await disk.append(Uint8Array.of(0xf5, 0x48));
  await (await open(disk)).vote({ base, ballot: ballot(2_000) });
  const again = await open(disk);
  assert.deepEqual([again.id, again.get("a")?.promised], [first.id, ballot(2_000)]);
});

Deno.test("a voter whose file is damaged is a new voter", async () => {
  const disk = new MemoryRecordDisk();
  const first = await open(disk);
  for (const round of [1, 2, 3]) await first.vote({ base, ballot: ballot(round) });
  disk.content![disk.content!.length >> 1] ^= 1;
  const second = await open(disk);
  assert.notEqual(second.id, first.id);
  assert.equal((await open(disk)).id, second.id);
});

Deno.test("a voter reports no vote that is not on its disk", async () => {
  const disk = new MemoryRecordDisk();
  const store = await open(disk);
  disk.error = new Error("No space left on device");
  await assert.rejects(store.vote({ base, ballot: ballot(1), value: base }), /No space left/);
  await assert.rejects(store.vote({ base }), /No space left/);
  disk.error = undefined;
  await store.vote({ base });
  assert.deepEqual((await open(disk)).get("a")?.accepted?.ballot, ballot(1));
});
