import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { RESTIC_GROWTH_MS, RESTIC_PEAK_BYTES, RESTIC_SMALL_BYTES } from "./limits.ts";
import { type Reservation, type ReservationRequest, ResticProcesses } from "./restic_processes.ts";

/** A node whose free memory a test can change. */
function nodeWith(freeBytes: number) {
  const usage = { freeBytes, usedBytes: 0, anonymousBytes: 0, dirtyBytes: 0 };
  const processes = new ResticProcesses({ memory: { measure: () => usage } });
  /** The granted reservations, by the names of their requests. */
  const granted = new Map<string, Reservation>();
  const request = (name: string, options?: ReservationRequest) =>
    processes.reserve(options).then((reservation) => void granted.set(name, reservation));
  return { usage, processes, granted, request };
}

Deno.test("as many restic processes are reserved as fit into the free memory", async () => {
  for (const [fitting, count] of [[-1, 1], [0.5, 1], [3.9, 3], [12, 12], [100, 12]]) {
    using reservation = await nodeWith(fitting * RESTIC_PEAK_BYTES).processes.reserve({ wanted: 12 });
    assert.equal(reservation.count, count);
  }
});

Deno.test("restic processes wait in order until another ends or memory is freed", async () => {
  using time = new FakeTime();
  const { usage, granted, request } = nodeWith(2 * RESTIC_PEAK_BYTES);
  for (const name of "abcd") void request(name);
  await time.tick(5_000);
  assert.deepEqual([...granted.keys()], [..."ab"]);
  granted.get("a")![Symbol.dispose]();
  await time.tick(0);
  assert.deepEqual([...granted.keys()], [..."abc"]);
  usage.freeBytes += RESTIC_PEAK_BYTES;
  await time.tick(5_000);
  assert.deepEqual([...granted.keys()], [..."abcd"]);
});

Deno.test("one process at a time starts beside a long upload, if a small one fits", async () => {
  using time = new FakeTime();
  const { usage, granted, request } = nodeWith(RESTIC_SMALL_BYTES - 1);
  for (const name of ["upload", "restore", "backup"]) void request(name);
  await time.tick(2 * RESTIC_GROWTH_MS);
  assert.deepEqual([...granted.keys()], ["upload"]);
  usage.freeBytes++;
  await time.tick(5_000);
  assert.deepEqual([...granted.keys()], ["upload", "restore"]);
  granted.get("restore")![Symbol.dispose]();
  await time.tick(0);
  assert.ok(granted.has("backup"));
});

Deno.test("a pass that other nodes wait for is not blocked by a full memory", async () => {
  using time = new FakeTime();
  const { granted, request } = nodeWith(0);
  await request("held", { isAwaited: true });
  const canceled = new AbortController();
  const other = request("other", { signal: canceled.signal });
  void request("awaited", { wanted: 12, isAwaited: true });
  await time.tick(RESTIC_GROWTH_MS - 1);
  assert.equal(granted.size, 1);
  await time.tick(5_000);
  assert.equal(granted.get("awaited")?.count, 1);

  canceled.abort(new Error("canceled"));
  await assert.rejects(other, /canceled/);
  for (const reservation of granted.values()) reservation[Symbol.dispose]();
  await time.tick(5_000);
  assert.ok(!granted.has("other"));
});
