import { Gauge, type Registry } from "prom-client";
import { copiesOf, isMirrored, mirrorState } from "../volumes/core/mirroring.ts";
import type { NodeReach } from "../volumes/core/node_reach.ts";
import type { HeldVolume } from "./held_volume.ts";
import type { HeldVolumes } from "./held_volumes.ts";

/** Registers the metrics of the mirrored volumes for which this node is the primary. */
export function registerMetrics(
  registry: Registry,
  { held, reach }: { held: HeldVolumes; reach: () => NodeReach },
): void {
  const gauge = (
    name: string,
    help: string,
    read: (volume: HeldVolume) => { value?: number; copy?: string }[],
  ) =>
    new Gauge({
      name,
      help,
      labelNames: ["volume", "copy"],
      registers: [registry],
      collect() {
        this.reset();
        for (const volume of held.list().filter(({ mount }) => isMirrored(mount.value))) {
          for (const { value, ...labels } of read(volume)) {
            if (value !== undefined) this.set({ volume: volume.mount.name, ...labels }, value);
          }
        }
      },
    });
  gauge(
    "hypercore_volume_copies_wanted",
    "Copies that a mirrored volume should have",
    ({ mount }) => [{ value: mount.value.mirroring!.wanted }],
  );
  gauge(
    "hypercore_volume_copy_in_sync",
    "Whether the copy on a node is known to have all confirmed writes",
    ({ mount }) => {
      const seen = { register: mount.value, reach: reach() };
      return copiesOf(mount.value).map((each) => ({
        copy: each.nodeName,
        value: Number(mirrorState(each, seen) === "in sync"),
      }));
    },
  );
  gauge(
    "hypercore_volume_copy_progress_ratio",
    "Progress of a copy's resync",
    ({ mount, repairs }) =>
      copiesOf(mount.value).map(({ id, nodeName }) => ({
        copy: nodeName,
        value: repairs.progress.get(id),
      })),
  );
  gauge(
    "hypercore_volume_size_bytes",
    "Size of a mirrored volume",
    (
      { usage, mount },
    ) => [{ value: usage && Math.min(usage.sizeBytes, mount.value.mirroring!.limitBytes || Infinity) }],
  );
  gauge(
    "hypercore_volume_free_bytes",
    "Free space in a mirrored volume",
    ({ usage }) => [{ value: usage?.level?.free.bytes }],
  );
}
