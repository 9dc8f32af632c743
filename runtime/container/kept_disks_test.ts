import assert from "node:assert/strict";
import { silentLog } from "../lib/log.ts";
import { freeKeptDisks, keepDisk, MAX_KEPT_DISKS } from "./kept_disks.ts";

type Context = Parameters<typeof keepDisk>[0];
type Labels = Record<string, string>;

/** Returns a context whose containerd has only the names and labels of its snapshots. */
function withSnapshots(): { context: Context; snapshots: Map<string, Labels> } {
  const snapshots = new Map<string, Labels>();
  const client = {
    snapshots: {
      commit: ({ name, labels }: { name: string; labels: Labels }) => snapshots.set(name, labels),
      view: () => {},
      list: () => [{ info: Array.from(snapshots, ([name, labels]) => ({ name, labels })) }],
      usage: () => Promise.resolve({ size: 1n, inodes: 1n }),
      remove: ({ key }: { key: string }) => Promise.resolve(snapshots.delete(key)),
    },
    leases: { create: () => {}, delete: () => Promise.resolve() },
  };
  return { context: { client, snapshotter: "overlayfs", log: silentLog } as unknown as Context, snapshots };
}

Deno.test("a full disk deletes only the expendable layers", async () => {
  const { context, snapshots } = withSnapshots();
  await keepDisk(context, "a", { name: "partition", nowMs: 0 });
  await keepDisk(context, "b", { name: "move", nowMs: 1, isExpendable: true });
  assert.equal(await freeKeptDisks(context, { bytes: Infinity, inodes: 0 }), false);
  assert.deepEqual([...snapshots.keys()], ["partition-layer"]);
});

Deno.test("many expendable layers do not displace another layer", async () => {
  const { context, snapshots } = withSnapshots();
  await keepDisk(context, "a", { name: "partition", nowMs: 0 });
  for (let number = 1; number <= MAX_KEPT_DISKS; number++) {
    await keepDisk(context, "b", { name: `move${number}`, nowMs: number, isExpendable: true });
  }
  assert.deepEqual([...snapshots.keys()].slice(0, 2), ["partition-layer", "move2-layer"]);
});
