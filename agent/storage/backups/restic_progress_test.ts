import assert from "node:assert/strict";
import { type ResticWatch, watchBackup, watchCopy, watchRestore } from "./restic_progress.ts";

/** Returns what a watch reports for chunks of output, and for numbers of written bytes. */
async function reports(open: (report: (value: unknown) => void) => ResticWatch, events: (string | number)[]) {
  const seen: unknown[] = [], watch = open((value) => seen.push(value));
  for (const event of events) {
    if (typeof event === "number") watch.onWritten!(event);
    else await watch.onStdout!(new TextEncoder().encode(event));
  }
  return seen;
}

Deno.test("the progress of restic is read from its status lines", async () => {
  assert.deepEqual(
    await reports(watchBackup, [
      "[0:01] 2 files 31.500 M",
      "iB, total 3 files 2.000 GiB, 0 errors\n/data/f3\n",
    ]),
    [{ doneBytes: 31.5 * 2 ** 20, totalBytes: 2 * 2 ** 30 }],
  );
  assert.deepEqual(
    await reports(watchRestore, [
      5,
      "[1:00:01] 0.10%  1 files/dirs 1.000 KiB, total 4 files/dirs 1.000 MiB\n",
      6,
    ]),
    [{ doneBytes: 5 }, { doneBytes: 1_024 }],
  );
  assert.deepEqual(
    await reports(watchCopy, ["snapshot 43c5d3af of [/data] at 2027\n[0:00] 25.00%  1 / 4 packs copied\n"]),
    [{ snapshot: "43c5d3af", done: 0, total: 0 }, { snapshot: "43c5d3af", done: 1, total: 4 }],
  );
});
