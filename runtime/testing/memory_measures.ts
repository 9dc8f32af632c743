import { isDeepStrictEqual } from "node:util";
import type { ContainerInfo, ContainerMetrics, ContainerSpec, ContainerUsage } from "../engine.ts";
import { MemoryFiles } from "./memory_files.ts";

/** Base class of `MemoryEngine` that simulates the containers' resource usage, files, pausing and standbys. */
export abstract class MemoryMeasures {
  /** Disk usage of each container in bytes, by container id. */
  readonly diskBytes = new Map<string, number>();
  diskTotalBytes = 2 ** 40;
  readonly files = new MemoryFiles();

  diskUsage(id: string): Promise<number> {
    return Promise.resolve(this.diskBytes.get(id) ?? 0);
  }

  diskSpace(): Promise<{ freeBytes: number; totalBytes: number }> {
    const usedBytes = this.diskBytes.values().reduce((sum, bytes) => sum + bytes, 0);
    return Promise.resolve({ freeBytes: this.diskTotalBytes - usedBytes, totalBytes: this.diskTotalBytes });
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

  pause(id: string): Promise<void> {
    this.paused.add(id);
    return Promise.resolve();
  }

  resume(id: string): Promise<void> {
    this.paused.delete(id);
    return Promise.resolve();
  }

  /** Specs of the existing standbys, by id. */
  readonly standbys = new Map<string, ContainerSpec>();
  /** Ids of the containers that were started from a standby, in order. */
  readonly fromStandby: string[] = [];

  removeStandby(id: string): Promise<void> {
    this.standbys.delete(id);
    return Promise.resolve();
  }

  /** Removes the standby of a new container, and records whether it fitted. */
  protected useStandby(spec: ContainerSpec): void {
    const fixed = { labels: undefined, signatures: undefined, imageDigest: undefined };
    const standby = { ...this.standbys.get(spec.id), ...fixed };
    if (isDeepStrictEqual(standby, { ...spec, ...fixed })) this.fromStandby.push(spec.id);
    this.standbys.delete(spec.id);
  }
}
