import { setTimeout } from "node:timers/promises";
import { formatSize } from "../../runtime/disk_level.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { VolumeCopy } from "../../runtime/volumes/mod.ts";
import { nameWithTime } from "../../runtime/volumes/names.ts";
import type { Register } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";
import { fateOfFile } from "./core/steps.ts";

const UPKEEP_MS = 2_000;
/** Free space of the disk, beyond its reserve, below which a node with copies warns. */
const LOW_DISK_BYTES = 2 ** 30;
/** Name of the file in the volume as which a copy is set aside. */
const KEPT_FILE = "ext4.img";

/** Keeps the files of this node's copies in line with their registers, and warns before they fill the disk. Ends with the agent. */
export async function keepFiles(context: MirrorContext, follow: (value: Register) => void): Promise<void> {
  const { files, registers, note, signal, log } = context;
  let wasLow = false;
  const checkDisk = async () => {
    const freeBytes = files.list().length > 0 ? await files.freeBytes() : Infinity;
    const isLow = freeBytes < (wasLow ? 2 : 1) * LOW_DISK_BYTES;
    if (isLow && !wasLow) {
      note(`the disk with this node's copies of volumes has only ${formatSize(freeBytes)} left`);
    }
    wasLow = isLow;
  };
  const report = (error: unknown) =>
    log.warn("cannot look after the copies of volumes", { reason: reasonOf(error) });
  while (await setTimeout(UPKEEP_MS, true, { signal }).catch(() => false)) {
    for (const file of files.list()) {
      const value = registers.records.get(file.volumeId);
      if (value === undefined) continue;
      follow(value);
      await settle(context, { file, value }).catch(report);
    }
    await checkDisk().catch(report);
  }
}

async function settle(
  context: MirrorContext,
  { file, value }: { file: VolumeCopy; value: Register },
): Promise<void> {
  const { files, nodes, store, directories, note } = context;
  // The holder's own file may be that of a conversion in progress.
  if (value.copyId === file.id) return;
  if (nodes.isRevoked(value.holder)) await files.closeExport(file.id);
  const fate = fateOfFile(file, value);
  if (fate === "keep") return;
  if (fate === "set-aside" && await files.has(file.id)) {
    const createdAtMs = Date.now();
    const volume = { name: nameWithTime(value.name, createdAtMs), createdAtMs, workload: "", target: "" };
    const fill = async (dir: string) => {
      await Deno.mkdir(`${dir}/data`);
      await files.link(file, `${dir}/data/${KEPT_FILE}`);
    };
    await directories.lock.run(
      volume.name,
      () => directories.register(volume, (copy) => store.create({ ...volume, copy }, fill)),
    );
    note(
      `volume "${value.name}" does not continue this node's copy, which is kept as ${KEPT_FILE} in "${volume.name}"`,
    );
  }
  await files.remove(file.id);
}
