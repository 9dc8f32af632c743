import { syncDirectory, syncFile } from "../../../runtime/lib/files.ts";
import type { VolumeCopy } from "../../../runtime/volumes/mod.ts";
import { divergedName, nameWithTime } from "../../../runtime/volumes/names.ts";
import { divergence, KEPT_FILE } from "../volumes/core/mirroring.ts";
import type { Register } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";

/**
 * Preserves a volume copy that is about to be removed, by hard-linking its file into a new volume, which
 * takes no extra space. Emits an event. With `hasDiverged` (the copy has writes that the volume lacks),
 * `hypercore check` reports the new volume until an operator removes it.
 */
export async function setAside(
  { files, store, directories, note }: MirrorContext,
  { file, value, hasDiverged }: { file: VolumeCopy; value: Register; hasDiverged: boolean },
): Promise<void> {
  const createdAtMs = Date.now();
  const name = (hasDiverged ? divergedName : nameWithTime)(value.name, createdAtMs);
  const volume = { name, createdAtMs, workload: "", target: "" };
  const fill = async (dir: string) => {
    await Deno.mkdir(`${dir}/data`);
    await files.link(file, `${dir}/data/${KEPT_FILE}`);
    await syncFile(`${dir}/data/${KEPT_FILE}`);
    await syncDirectory(`${dir}/data`);
  };
  await directories.lock.run(
    volume.name,
    () => directories.register(volume, (copy) => store.create({ ...volume, copy }, fill, { isSynced: true })),
  );
  const alarm = divergence(name);
  note(
    alarm
      ? `volume "${name}": ${alarm.text}; ${alarm.remedy}`
      : `volume "${value.name}" no longer uses this node's copy, which is kept as ${KEPT_FILE} in "${volume.name}"`,
    value.name,
  );
}
