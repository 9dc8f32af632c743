import type { ReplacedMount } from "../contract/replaced_mounts.ts";
import {
  type DiskAmount,
  type DiskLevel,
  type DiskLevels,
  type DiskUsage,
  sumOf,
} from "../kernel/disk_level.ts";
import type { ContainerInfo, ContainerMetrics, ContainerUsage } from "../engine.ts";
import type { LinkTraffic } from "../contract/link_traffic.ts";
import { MemoryFiles } from "./memory_engine.ts";

/** Base class of `MemoryEngine` that simulates the containers' resource usage, files and pausing. */
export abstract class MemoryMeasures {
  /** Simulated disk usage of the containers, by id. A container without an entry uses no disk space. */
  readonly diskUsages = new Map<string, Partial<DiskUsage>>();
  /** Free and total space of the containers that have their own file system, by container id. */
  readonly ownDiskLevels = new Map<string, DiskLevel>();
  diskTotal: DiskAmount = { bytes: 2 ** 40, inodes: 2 ** 26 };
  readonly files = new MemoryFiles();

  diskUsage(id: string): Promise<DiskUsage> {
    return Promise.resolve({ layer: sumOf(), volumes: sumOf(), other: sumOf(), ...this.diskUsages.get(id) });
  }

  /** Simulated counters of the containers' links. */
  readonly links: LinkTraffic[] = [];

  traffic(): Promise<LinkTraffic[]> {
    return Promise.resolve([...this.links]);
  }

  replacedMounts(_id: string): Promise<ReplacedMount[]> {
    return Promise.resolve([]);
  }

  diskLevels(): Promise<DiskLevels> {
    const total = this.diskTotal;
    const used = sumOf(...this.diskUsages.values().flatMap((usage) => Object.values(usage)));
    const free = { bytes: total.bytes - used.bytes, inodes: total.inodes - used.inodes };
    return Promise.resolve({ data: { free, total } });
  }

  ownDiskLevel(id: string): Promise<DiskLevel | undefined> {
    return Promise.resolve(this.ownDiskLevels.get(id));
  }

  abstract metrics(id: string): Promise<ContainerMetrics>;

  async usage(containers: readonly Pick<ContainerInfo, "id">[]): Promise<Map<string, ContainerUsage>> {
    const measured = new Map<string, ContainerUsage>();
    for (const { id } of containers) {
      const metrics = await this.metrics(id).catch(() => undefined);
      if (metrics === undefined || metrics.isLast) continue;
      const { atMs, cpuUs, memoryBytes, ioReadBytes, ioWriteBytes, pids } = metrics;
      const io = { diskReadBytes: ioReadBytes, diskWrittenBytes: ioWriteBytes };
      const network = { networkInBytes: 0, networkOutBytes: 0 };
      measured.set(id, { clockUs: atMs * 1000, cpuUs, memoryBytes, pids, ...io, ...network });
    }
    return measured;
  }

  /** Ids of paused containers. */
  readonly paused = new Set<string>();
  /** Ids of the containers that the watchdog has frozen. */
  readonly frozen = new Set<string>();

  pause(id: string): Promise<void> {
    this.paused.add(id);
    return Promise.resolve();
  }

  resume(id: string): Promise<{ wasRunning: boolean }> {
    return Promise.resolve({ wasRunning: !this.paused.delete(id) });
  }
}
