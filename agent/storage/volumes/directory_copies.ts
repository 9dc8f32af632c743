import { once } from "node:events";
import { posix } from "node:path";
import type { PrecopyRequest } from "../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { makeDirectory } from "../../../runtime/lib/files.ts";
import { guarded } from "../../../runtime/lib/guard.ts";
import type { OnProgress } from "../../../runtime/lib/progress.ts";
import type { StagedCopy } from "../../../runtime/volumes/live_copy.ts";
import type { NodeSources } from "../../../runtime/volumes/node_sources.ts";
import { volumeOptionsOf } from "../../spec/volume_options.ts";
import type { NodeVolumes } from "./node_volumes.ts";
import type { Operation } from "./operations.ts";

/**
 * How often to check that copying a host directory into a volume is not using up the disk's reserved free
 * space, in milliseconds.
 */
export const SPACE_CHECK_MS = 500;

export interface DirectoryCopiesOptions {
  sources: Pick<NodeSources, "copy">;
  volumes: Pick<NodeVolumes, "create" | "requireSpace" | "store" | "copies" | "operations">;
}

/** A step of a directory copy after the first pass: another incremental pass, or the final one. */
type Step = "catchUp" | "finish";

/**
 * Copies host directories of this node directly into new local volumes. Most data is copied while the
 * services run, and the rest after they have stopped.
 */
export class DirectoryCopies {
  readonly #options: DirectoryCopiesOptions;
  /**
   * For each directory that has been copied into a volume once, a function that runs a further incremental
   * pass or the final one. By volume name.
   */
  readonly #prepared = new Map<string, (step: Step, signal: AbortSignal) => Promise<void>>();

  constructor(options: DirectoryCopiesOptions) {
    this.#options = options;
  }

  /**
   * Copies a host directory into a new volume; implements `NodeFolderService.Precopy`. Calls `onPrepared`
   * after the first pass, and then stays ready for further passes until `signal` aborts.
   */
  async run(
    request: PrecopyRequest,
    { onPrepared, signal }: { onPrepared: () => void; signal: AbortSignal },
  ): Promise<void> {
    const { volumes } = this.#options;
    const name = request.volume;
    using stack = new DisposableStack();
    let operation: Operation | undefined;
    const listed = async <T>(totalBytes: number, pass: () => Promise<T>) => {
      using _listed = operation = volumes.operations.begin(name, { kind: "import", totalBytes });
      return await pass();
    };
    const onProgress: OnProgress = ({ doneBytes }) => operation?.report({ doneBytes });
    const copy = await listed(
      Number(request.sizeBytes),
      () => this.#begin(request, { stack, onProgress, signal }),
    );
    signal.throwIfAborted();
    let steps: Promise<unknown> = Promise.resolve();
    this.#prepared.set(name, async (step, call) => {
      // After the last copy pass (`finish`), accept no more passes from the host directory into the volume,
      // because they could overwrite what workloads write to the volume.
      if (step === "finish") this.#prepared.delete(name);
      using scope = new AbortScope([signal, call]);
      await (steps = steps.then(async () => {
        if ((await volumes.store.get(name))?.workload) {
          throw new RuntimeError("precondition", "a workload has used the volume meanwhile; deploy again");
        }
        // The amount of changed data is unknown, so this pass has no total.
        await listed(0, () => this.#whileSpaceLasts(copy[step], scope.signal));
      }));
    });
    onPrepared();
    await once(signal, "abort");
    this.#prepared.delete(name);
    // Wait for the copy passes that are still running. Their errors go to their own callers.
    await Promise.allSettled([steps]);
  }

  /**
   * Copies the latest changes of a host directory into the volume that {@linkcode run} has begun to fill.
   * Throws `precondition` if `run` is no longer active for this volume.
   */
  async continue(name: string, { step, signal }: { step: Step; signal: AbortSignal }): Promise<void> {
    const take = this.#prepared.get(name);
    if (take === undefined) throw new RuntimeError("precondition", "the copy was interrupted; deploy again");
    await take(step, signal);
  }

  /**
   * Opens the source directory, creates the volume for it, and copies the files for the first time. The
   * directory stays open until `stack` is disposed.
   */
  async #begin(
    request: PrecopyRequest,
    { stack, onProgress, signal }: { stack: DisposableStack; onProgress: OnProgress; signal: AbortSignal },
  ): Promise<StagedCopy> {
    const { sources, volumes } = this.#options;
    const copy = stack.use(
      await sources.copy(request, { target: volumes.store.dataPath(request.volume), onProgress }),
    );
    await this.#create(request, signal);
    const databases = await directoriesAmong(request.databasePaths, request.path);
    await volumes.copies.mirrors?.beforeFilling(request.volume, databases);
    await this.#whileSpaceLasts(copy.begin, signal);
    return copy;
  }

  /** Creates an empty volume with the copies and snapshot settings that its workloads will request. */
  async #create(request: PrecopyRequest, signal: AbortSignal): Promise<void> {
    const { volumes } = this.#options;
    const { volume: name, joins } = request;
    const dataBytes = Number(request.sizeBytes);
    const options = volumeOptionsOf(request);
    await volumes.create(name, {
      workload: "",
      target: "",
      sizeBytes: dataBytes,
      fill: () => Promise.resolve(),
    });
    const mounts = [{ type: "volume", name, target: "/", isReadOnly: false } as const];
    await volumes.copies.mirrors?.configure(
      { mounts, options, filling: { dataBytes, joins, signal } },
      signal,
    );
    if (!(await volumes.store.get(name))?.isMirrored) await makeDirectory(volumes.store.dataPath(name));
  }

  async #whileSpaceLasts(
    work: (signal: AbortSignal) => Promise<unknown>,
    signal: AbortSignal,
  ): Promise<void> {
    const checks = [{ everyMs: SPACE_CHECK_MS, check: () => this.#options.volumes.requireSpace([]) }];
    await guarded(work, { checks, signal });
  }
}

/** Returns those of the paths in the directory `top` that are directories. */
export async function directoriesAmong(paths: readonly string[], top: string): Promise<string[]> {
  const found: string[] = [];
  for (const path of paths) {
    const entry = await Deno.lstat(top + posix.resolve("/", path)).catch(() => undefined);
    if (entry?.isDirectory) found.push(path);
  }
  return found;
}
