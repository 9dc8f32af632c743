import { once } from "node:events";
import type { PrecopyRequest } from "../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { makeDirectory } from "../../../runtime/lib/files.ts";
import { guarded } from "../../../runtime/lib/guard.ts";
import { ownerByName } from "../../../runtime/volumes/names.ts";
import type { NodeSources } from "../../../runtime/volumes/node_sources.ts";
import { checkCopies } from "../../spec/mounts.ts";
import type { NodeVolumes } from "./node_volumes.ts";

/** Interval at which a copy checks that it leaves the disk's reserve to the workloads, milliseconds. */
export const ROOM_CHECK_MS = 500;

export interface FolderCopiesOptions {
  sources: Pick<NodeSources, "copy">;
  volumes: Pick<NodeVolumes, "create" | "requireRoom" | "store" | "copies" | "operations">;
}

/** Copies folders of this node straight into new volumes of it: most while their services run, and the rest after their stop. */
export class FolderCopies {
  readonly #options: FolderCopiesOptions;
  /** The last passes of the prepared copies, by the name of the volume. */
  readonly #prepared = new Map<string, (signal: AbortSignal) => Promise<void>>();

  constructor(options: FolderCopiesOptions) {
    this.#options = options;
  }

  /** See `NodeFolderService.Precopy`. Calls `onPrepared` when only {@linkcode finish} is left, and ends when `signal` aborts. */
  async run(
    { path, excluded, volume: name, sizeBytes, copies, minCopies, snapshots }: PrecopyRequest,
    { onPrepared, signal }: { onPrepared: () => void; signal: AbortSignal },
  ): Promise<void> {
    const { sources, volumes } = this.#options, target = volumes.store.dataPath(name);
    const checks = [{ everyMs: ROOM_CHECK_MS, check: () => volumes.requireRoom([]) }];
    checkCopies(copies, minCopies);
    const dataBytes = Number(sizeBytes);
    using operation = volumes.operations.begin(name, { kind: "import", totalBytes: dataBytes });
    using copy = await sources.copy({ path, excluded, application: ownerByName(name) }, target, {
      onProgress: operation.report,
    });
    await volumes.create(name, {
      workload: "",
      target: "",
      sizeBytes: dataBytes,
      fill: () => Promise.resolve(),
    });
    const mounts = [
      { type: "volume", name, target: "/", isReadOnly: false, hasSnapshots: snapshots } as const,
    ];
    await volumes.copies.mirrors?.configure(
      { mounts, copies, minCopies, filling: { dataBytes, signal } },
      signal,
    );
    if (!(await volumes.store.get(name))?.isMirrored) await makeDirectory(target);
    await guarded(copy.prepare, { checks, signal });
    operation[Symbol.dispose]();
    signal.throwIfAborted();
    let lastPass: Promise<void> | undefined;
    this.#prepared.set(name, async (call) => {
      using scope = new AbortScope([signal, call]);
      await (lastPass ??= guarded(copy.finish, { checks, signal: scope.signal }));
    });
    onPrepared();
    await once(signal, "abort");
    this.#prepared.delete(name);
    // Its caller gets the error.
    await Promise.allSettled([lastPass]);
  }

  /** Copies the changes since {@linkcode run} has prepared a volume. Throws `precondition` if that has ended. */
  async finish(name: string, signal: AbortSignal): Promise<void> {
    const finish = this.#prepared.get(name);
    if (finish === undefined) {
      throw new RuntimeError("precondition", "the copy was interrupted; deploy again");
    }
    await finish(signal);
  }
}
