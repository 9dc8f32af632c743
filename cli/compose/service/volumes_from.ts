import { printable } from "../../output/mod.ts";
import { entriesOf, entryOf, invalid, itemsOf, textOf, type Value } from "../value.ts";
import type { ServiceDraft } from "../service_draft.ts";
import { type VolumeEntry, volumeEntry } from "./volume_entry.ts";
import { mountEntry } from "./volumes.ts";

/**
 * Mounts inherited through `volumes_from`, by target path. `owner` is the name of the service that defines
 * the mount.
 */
type Inherited = Map<string, { entry: VolumeEntry; owner: string }>;

/**
 * Adds the mounts of the services listed in `volumes_from`. Skips tmpfs mounts, and targets that the service
 * already mounts. `nameOf` converts a service's Compose key to its name. Call this after all other keys are
 * read.
 */
export function inheritVolumes(
  draft: ServiceDraft,
  nameOf: (key: string, section: Value) => string,
): void {
  const { project, section, template } = draft;
  const value = entryOf(section, "volumes_from");
  if (value === undefined) return;
  const sections = entriesOf(entryOf(project.model, "services"));
  // Cache of the mounts that `volumes_from` gets from each service, by the service's key. A service is added
  // before its mounts are read, which stops the recursion if services refer to each other in a cycle.
  // `linkServices` reports such a cycle later.
  const known = new Map<string, Inherited>();
  const mountsOf = (key: string, item: Value): Inherited => {
    const other = sections.get(key);
    if (other === undefined) throw invalid(item, `there is no service "${printable(key)}"`);
    if (known.has(key)) return known.get(key)!;
    known.set(key, new Map());
    const mounts = inheritedBy(other);
    for (const entry of itemsOf(entryOf(other, "volumes")).map(volumeEntry)) {
      if (entry.type !== "tmpfs") mounts.set(entry.target, { entry, owner: nameOf(key, other) });
    }
    if (entryOf(other, "volumes") === undefined && entryOf(other, "volumes_from") === undefined) {
      throw invalid(
        item,
        `paths that only an image declares are not shared; list them in the volumes of ${printable(key)}`,
      );
    }
    known.set(key, mounts);
    return mounts;
  };
  const inheritedBy = (heir: Value): Inherited =>
    new Map(
      itemsOf(entryOf(heir, "volumes_from")).flatMap((item) => {
        const { key, isReadOnly } = sourceOf(item);
        return Array.from(mountsOf(key, item), ([target, { entry, owner }]) => {
          const volume = { ...entry.volume, noCopy: true };
          return [target, {
            owner,
            entry: { ...entry, volume, isReadOnly: isReadOnly || entry.isReadOnly },
          }] as const;
        });
      }),
    );
  const own = new Set([...template.mounts, ...template.files].map(({ target }) => target));
  for (const [target, { entry, owner }] of inheritedBy(section)) {
    if (!own.has(target)) mountEntry(entry, { draft, owner });
  }
  // Only the agent knows which volumes the images of these services declare.
  draft.service.volumesFrom = Array.from(known.keys(), (key) => nameOf(key, sections.get(key)!));
}

function sourceOf(item: Value): { key: string; isReadOnly: boolean } {
  const [, key, mode] = /^([^:]+)(?::(ro|rw))?$/.exec(textOf(item)) ?? [];
  if (key === undefined) {
    throw invalid(
      item,
      "it must be SERVICE or SERVICE:ro; the volumes of other containers cannot be mounted this way",
    );
  }
  return { key, isReadOnly: mode === "ro" };
}
