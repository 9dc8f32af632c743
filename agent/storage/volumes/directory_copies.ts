import { once } from "node:events";
import type { PrecopyRequest } from "../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { makeDirectory } from "../../../runtime/lib/files.ts";
import { guarded } from "../../../runtime/lib/guard.ts";
import type { Progress } from "../../../runtime/lib/progress.ts";
import { noteLastPass } from "../../../runtime/managed_directories/late_edits.ts";
import type { StagedCopy } from "../../../runtime/volumes/live_copy.ts";
import type { NodeSources } from "../../../runtime/volumes/node_sources.ts";
import { checkCopies } from "../../spec/mounts.ts";
import type { NodeVolumes } from "./node_volumes.ts";

/** Interval at which a copy checks that it leaves the disk's reserve to the workloads, milliseconds. */
export const SPACE_CHECK_MS = 500;

export interface DirectoryCopiesOptions {
  sources: Pick<NodeSources, "copy">;
  volumes: Pick<NodeVolumes, "create" | "requireSpace" | "store" | "copies" | "operations">;
}

/** A step that follows the first pass. */
type Step = "catchUp" | "finish";

/** Copies folders of this node straight into new volumes of it: most while their services run, and the rest after their stop. */
export class DirectoryCopies {
  readonly #options: DirectoryCopiesOptions;
  /** The further steps of the prepared copies, by the name of the volume. */
  readonly #prepared = new Map<string, (step: Step, signal: AbortSignal) => Promise<void>>();

  constructor(options: DirectoryCopiesOptions) {
    this.#options = options;
  }

  /** See `NodeFolderService.Precopy`. Calls `onPrepared` after the first pass, and ends when `signal` aborts. */
  async run(
    request: PrecopyRequest,
    { onPrepared, signal }: { onPrepared: () => void; signal: AbortSignal },
  ): Promise<void> {
    const { volumes } = this.#options;
    const name = request.volume;
    using stack = new DisposableStack();
    const copy = await this.#begin(request, { stack, signal });
    signal.throwIfAborted();
    let steps: Promise<unknown> = Promise.resolve();
    this.#prepared.set(name, async (step, call) => {
      // Workloads may write to the volume after the last pass.
      if (step === "finish") this.#prepared.delete(name);
      using scope = new AbortScope([signal, call]);
      await (steps = steps.then(async () => {
        if ((await volumes.store.get(name))?.workload) {
          throw new RuntimeError("precondition", "a workload has used the volume meanwhile; deploy again");
        }
        if (step === "finish") await noteLastPass({ store: volumes.store, volume: name });
        await this.#whileSpaceLasts(copy[step], scope.signal);
      }));
    });
    onPrepared();
    await once(signal, "abort");
    this.#prepared.delete(name);
    // Their callers get the errors.
    await Promise.allSettled([steps]);
  }

  /** Copies the changes into a volume that {@linkcode run} has prepared. Throws `precondition` if that has ended. */
  async continue(name: string, { step, signal }: { step: Step; signal: AbortSignal }): Promise<void> {
    const take = this.#prepared.get(name);
    if (take === undefined) throw new RuntimeError("precondition", "the copy was interrupted; deploy again");
    await take(step, signal);
  }

  /** Opens the folder onto `stack`, creates its volume, and makes the first pass. */
  async #begin(
    request: PrecopyRequest,
    { stack, signal }: { stack: DisposableStack; signal: AbortSignal },
  ): Promise<StagedCopy> {
    const { sources, volumes } = this.#options;
    const { volume, sizeBytes } = request;
    using operation = volumes.operations.begin(volume, { kind: "import", totalBytes: Number(sizeBytes) });
    const onProgress = ({ doneBytes }: Progress) => operation.report({ doneBytes });
    const copy = stack.use(
      await sources.copy(request, { target: volumes.store.dataPath(volume), onProgress }),
    );
    await this.#create(request, signal);
    await this.#whileSpaceLasts(copy.begin, signal);
    return copy;
  }

  /** Creates an empty volume in the form that its workloads will ask for. */
  async #create(
    { volume: name, sizeBytes, copies, minCopies, snapshots }: PrecopyRequest,
    signal: AbortSignal,
  ): Promise<void> {
    const { volumes } = this.#options;
    const dataBytes = Number(sizeBytes);
    checkCopies(copies, minCopies);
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
