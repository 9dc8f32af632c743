import { printable } from "../../output/printable.ts";
import { parseBytes } from "../../parse/values.ts";
import { externalName } from "./external.ts";
import { mountPath } from "./local_mounts.ts";
import type { Project, ServiceDraft } from "./service_draft.ts";
import { entriesOf, entryOf, invalid, isNull, itemsOf, parsedBy, textOf, type Value } from "../value.ts";
import { addMount, type VolumeEntry } from "./volume_entry.ts";
import { boundFolder, volumeEntry } from "./volume_forms.ts";

/** Options that every tmpfs has by default. They are ignored without a note. */
const USUAL_TMPFS_OPTIONS = ["rw", "noexec", "nosuid", "nodev", "mode=1777"];

/** Adds the mounts that a service defines in `volumes`. */
export async function readVolumes(value: Value, draft: ServiceDraft): Promise<void> {
  for (const item of itemsOf(value)) {
    const entry = volumeEntry(item);
    switch (entry.type) {
      case "tmpfs":
        addMount(draft, entry, { type: "tmpfs", source: "" });
        break;
      case "bind":
        await mountPath(entry, draft);
        break;
      case "volume":
        await mountVolume(entry, draft);
        break;
      default:
        throw invalid(item, `the type "${printable(entry.type)}" is none of volume, bind and tmpfs`);
    }
  }
}

/** Adds the tmpfs mounts that a service defines in `tmpfs`, such as `/run:size=64m`. */
export function readTmpfs(value: Value, draft: ServiceDraft): void {
  for (const item of itemsOf(value)) {
    const [target, options = "", ...more] = textOf(item).split(":");
    if (more.length > 0) throw invalid(item, "it must be /path or /path:size=SIZE");
    let sizeBytes = 0;
    for (const option of options.split(",").filter((each) => each !== "")) {
      const [, size] = /^size=(.+)$/.exec(option) ?? [];
      if (size !== undefined) sizeBytes = parsedBy({ ...item, kind: "scalar", value: size }, parseBytes);
      else if (!USUAL_TMPFS_OPTIONS.includes(option)) {
        draft.project.notes.add(item, `the option ${option} has no effect`);
      }
    }
    const entry = { item, type: "tmpfs", target, isReadOnly: false, sizeBytes };
    addMount(draft, entry, { type: "tmpfs", source: "" });
  }
}

async function mountVolume(entry: VolumeEntry, draft: ServiceDraft): Promise<void> {
  const { item, source, target } = entry;
  const { name } = draft.project;
  if (source === undefined) {
    // Two dots prevent collisions with the volumes of local folders, whose names contain only single dots.
    const path = target.slice(1).replace(/[^A-Za-z0-9_-]/g, ".");
    return addMount(draft, entry, { type: "volume", source: `${name}.${draft.service.name}..${path}` });
  }
  const definition = entriesOf(entryOf(draft.project.model, "volumes")).get(source);
  if (definition === undefined) {
    throw invalid(item, `there is no volume "${printable(source)}" below volumes`);
  }
  const folder = boundFolder(definition);
  if (folder !== undefined) return await mountPath({ ...entry, source: folder }, draft);
  const volume = volumeName(definition, source, draft.project);
  if (externalName(definition, source) !== undefined) draft.service.externalVolumes.push(volume);
  addMount(draft, entry, { type: "volume", source: volume });
}

/** Returns the cluster-wide name of a volume that the Compose file defines. */
function volumeName(definition: Value, key: string, { name, notes }: Project): string {
  if (isNull(definition)) return `${name}_${key}`;
  const given = entryOf(definition, "name");
  const driver = entryOf(definition, "driver");
  if (driver !== undefined && !["local", "default"].includes(textOf(driver))) {
    throw invalid(driver, "volumes are folders of the nodes; other drivers are not supported");
  }
  const options = entryOf(definition, "driver_opts");
  if (
    options !== undefined &&
    [...entriesOf(options).values()].some((value) => !isNull(value) && textOf(value) !== "")
  ) {
    throw invalid(
      options,
      "network file systems are not supported; mount them on the nodes, and give the path to the service",
    );
  }
  const labels = entryOf(definition, "labels");
  if (labels !== undefined) notes.add(labels, "they have no effect");
  return externalName(definition, key) ?? (given === undefined ? `${name}_${key}` : textOf(given));
}
