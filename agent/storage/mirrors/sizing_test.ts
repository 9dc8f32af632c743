import assert from "node:assert/strict";
import type { CopyUsage } from "../../../runtime/mirror/contract.ts";
import { fake } from "../../../tests/support/fake.ts";
import { NO_LIMIT, PLAIN } from "../volumes/core/mirroring.ts";
import type { Mirroring } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";
import type { Repairs } from "./repairs.ts";
import { Sizing } from "./sizing.ts";
import type { VolumeMount } from "./volume_mount.ts";

Deno.test("a growth waits for a snapshot, unless the volume is nearly full", async () => {
  assert.ok(await grows({ isSnapshotInUse: false, freeShare: 0.5 }));
  assert.ok(!await grows({ isSnapshotInUse: true, freeShare: 0.5 }));
  assert.ok(await grows({ isSnapshotInUse: true, freeShare: 0.05 }));
});

Deno.test("a volume that is nearly full grows without its spare, but not without a chosen copy", async () => {
  const copies = ["a", "b", "c"].map((id) => ({ id, nodeId: id, nodeName: id, isInSync: id !== "c" }));
  const growsWith = (defaultsFor: number) =>
    grows({ isSnapshotInUse: false, freeShare: 0.05 }, { wanted: 3, defaultsFor, minCopies: 2, copies });
  assert.deepEqual([await growsWith(2), await growsWith(3)], [true, false]);
});

/** Reports whether a volume grows whose disks have space for twice its size. */
async function grows(
  { isSnapshotInUse, freeShare }: { isSnapshotInUse: boolean; freeShare: number },
  settings: Partial<Mirroring> = {},
) {
  const sizeBytes = 2 ** 30, notes: string[] = [];
  const value = { copyId: "a", mirroring: { ...PLAIN, ...settings, sizeBytes, limitBytes: NO_LIMIT } };
  const fileSystem = () => Promise.resolve({ filledBytes: sizeBytes, growsMounted: true });
  const mount = fake<VolumeMount>({
    value,
    copy: { primary: { isSnapshotInUse, fileSystem } },
    change: () => Promise.resolve(value),
  });
  const context = fake<MirrorContext>({
    files: { reclaim: () => Promise.resolve(), room: () => Promise.resolve({ roomBytes: 2 * sizeBytes }) },
    nodes: { room: () => Promise.resolve(2 * sizeBytes) },
    signal: new AbortController().signal,
    log: {},
    note: (text: string) => void notes.push(text),
  });
  const level = { total: { bytes: sizeBytes, inodes: 1 }, free: { bytes: freeShare * sizeBytes, inodes: 1 } };
  await new Sizing(context, { mount, repairs: fake<Repairs>({}) }).review(
    fake<CopyUsage>({ sizeBytes, level }),
  );
  return notes.length > 0;
}
