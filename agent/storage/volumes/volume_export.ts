import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { counted } from "../../../runtime/lib/progress.ts";
import { packFiles, volumeSize } from "../../../runtime/volumes/file_tools.ts";
import { adviseSnapshots } from "../../spec/advice.ts";
import type { NodeVolume, WorkloadManager } from "../../workloads/manager.ts";
import type { VolumeSnapshots } from "./mirrored_volumes.ts";
import type { NodeVolumes } from "./node_volumes.ts";

export interface VolumeExportsOptions {
  manager: Pick<WorkloadManager, "volumes" | "usersOf" | "whilePaused">;
  volumes: Pick<NodeVolumes, "copies" | "operations">;
}

/** Writes this node's volumes as tar archives. */
export class VolumeExports {
  readonly #options: VolumeExportsOptions;
  /**
   * Names of the volumes being exported. Only one export per volume may run, because several could use up its
   * snapshots and leave none for backups.
   */
  readonly #running = new Set<string>();

  constructor(options: VolumeExportsOptions) {
    this.#options = options;
  }

  /**
   * Yields a tar archive of a volume. Reads a snapshot if the volume is in use or `fromSnapshot` is set.
   * Otherwise the caller must keep workloads from starting. Throws `precondition` on failure, including for a
   * plain directory in use and for a broken snapshot.
   */
  async *archive(
    name: string,
    { fromSnapshot, signal }: { fromSnapshot: boolean; signal: AbortSignal },
  ): AsyncGenerator<Uint8Array> {
    using stack = new DisposableStack();
    try {
      const [volume] = await this.#options.manager.volumes((each) => each === name);
      if (volume?.path === undefined) throw new Error(volume?.mirror?.problem ?? "its data is missing");
      if (this.#running.has(name)) throw new Error("another export of it is running");
      stack.adopt(this.#running.add(name), (running) => running.delete(name));
      const paths = await this.#options.volumes.copies.managedDirectories?.pathsOf(name) ?? [];
      const needsSnapshot = fromSnapshot || volume.usedBy !== undefined ||
        (volume.isMirrored && paths.length > 0);
      if (needsSnapshot) await this.#requireSnapshots(volume);
      const totalBytes = await volumeSize(volume.path, signal);
      using operation = this.#options.volumes.operations.begin(name, { kind: "export", totalBytes });
      // If no snapshot is needed because the volume is unused, read its files directly. That takes no extra
      // disk space, so the volume can be exported even from a full disk.
      const archive = needsSnapshot ? this.#packSnapshot(volume, signal) : packFiles(volume.path, signal);
      yield* counted(archive, operation.report);
    } catch (cause) {
      throw cannot(`export volume "${name.slice(0, 128)}"`, "precondition", reasonOf(cause), { cause });
    }
  }

  async #requireSnapshots({ name, usedBy, isMirrored }: NodeVolume): Promise<void> {
    if (await this.#options.volumes.copies.mirrors?.hasSnapshots(name)) return;
    const user = usedBy === undefined ? "a workload" : `workload ${usedBy}`;
    const remedy = isMirrored ? "" : `, or ${adviseSnapshots(name)}`;
    throw new Error(`${user} is using it, and it has no snapshots; stop the workload first${remedy}`);
  }

  async *#packSnapshot(
    volume: NodeVolume,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    const { name } = volume;
    await using snapshots = await this.#options.volumes.copies.mirrors!.prepareSnapshots([name], signal);
    await this.#take(volume, snapshots);
    const path = `${await snapshots.open(name)}/data`;
    try {
      yield* packFiles(path, snapshots.broken);
    } finally {
      // Verify the snapshot afterwards. tar can read a broken snapshot without an error, and when it does
      // fail, its error does not name the cause.
      if (!signal.aborted) await snapshots.verify();
    }
  }

  /** Takes the snapshot while the volume's workloads are paused. */
  async #take({ name, usedBy }: NodeVolume, snapshots: VolumeSnapshots): Promise<void> {
    const { manager } = this.#options;
    const users = [...manager.usersOf(name).map(({ id }) => id), usedBy ?? []].flat();
    if (users.length === 0) return await snapshots.take(snapshots.broken);
    await manager.whilePaused(users, async (limit) => {
      using scope = new AbortScope([limit, snapshots.broken]);
      await snapshots.take(scope.signal);
    });
  }
}
