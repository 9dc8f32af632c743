import { once } from "node:events";
import { create } from "@bufbuild/protobuf";
import type { AppFolders as Directories } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type CopyRequest,
  type MarkOutdatedRequest,
  type MountSources,
  MountSourcesSchema,
} from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { EXPIRY_WAIT_MS, type Locks, releasing, takeWithin } from "../../cluster/state/locks.ts";
import type { OnBehalf, Principal } from "../../rpc/principal.ts";
import { MAX_DIRECTORIES } from "../../spec/directory_volumes.ts";
import type { WorkloadCalls } from "../replica_calls.ts";
import { AppDirectories, type AppDirectoriesOptions } from "../managed_directories/app_directories.ts";
import type { AppLocks } from "../store/app_locks.ts";
import type { AppStore } from "../store/app_store.ts";
import { checkAppName } from "../validation/check_application.ts";
import { checkAuthor, checkTokenSources } from "../validation/token_changes.ts";
import { isReplaced } from "./mount_rules.ts";
import { checkSources } from "./next_record.ts";

export interface OriginCopiesOptions extends AppDirectoriesOptions {
  nodeId: string;
  store: AppDirectoriesOptions["store"] & Pick<AppStore, "directories" | "record">;
  locks: Pick<Locks, "take">;
  appLocks: Pick<AppLocks, "take">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  calls: Pick<WorkloadCalls, "removeVolume">;
  newId: () => string;
}

type Call = OnBehalf & { client?: Principal; signal: AbortSignal };

/**
 * Records which volumes a client is about to fill with copies of host data. A client can die between two
 * volumes, and a source can change after it was copied. So the copies count as complete only once the
 * deployment has been stored completely. Until then, no workload has mounted these volumes, and they can be
 * deleted.
 */
export class OriginCopies {
  readonly #options: OriginCopiesOptions;

  constructor(options: OriginCopiesOptions) {
    this.#options = options;
  }

  /**
   * Records that a client is about to copy initial data into an application's volumes, and locks out other
   * clients meanwhile. Implements `AppService.BeginCopy`. Throws `unavailable` while another client is
   * copying data for the application.
   */
  async *begin(request: CopyRequest, call: Call): AsyncGenerator<{ copyId: string }> {
    const { locks, volumeRecords, newId } = this.#options;
    const { application } = request;
    const { signal } = call;
    const { action, sources } = this.#accept(request, call);
    // Check the client's permission early, so that a rejected client does not take the lock for copying data
    // into the application's volumes. The authoritative check is repeated under the application's lock.
    this.#checkAuthor(application, { ...call, action });
    const copyId = newId();
    const take = () => locks.take(`app-copy/${application}`, call.by ?? "another client");
    const lock = await takeWithin(take, { timeoutMs: EXPIRY_WAIT_MS, signal });
    if (lock.kind === "held") {
      throw cannot(
        action,
        "unavailable",
        "another deployment is copying its data; wait until it has finished",
      );
    }
    // Release the lock as soon as the signal aborts. If the client dies, this generator is never resumed, so
    // cleanup code at its end would not run.
    const released = (signal.aborted ? Promise.resolve() : once(signal, "abort")).then(() => lock.release());
    await this.#update(application, { ...call, action }, async (before) => {
      this.#checkAuthor(application, { ...call, action });
      const isNew = (volume: string) =>
        before.origins.find((each) => each.volume === volume)?.isIncomplete ??
          volumeRecords.holders(volume).length === 0;
      const added = sources.copies.filter(({ volume }) => isNew(volume)).map((each) => ({
        ...each,
        isIncomplete: true,
      }));
      const origins = [...await this.#discard(before, { ...call, sources, action }), ...added];
      if (origins.length > MAX_DIRECTORIES) {
        throw cannot(action, "exhausted", `it has more than ${MAX_DIRECTORIES} directories`);
      }
      return { ...before, origins, copyId };
    });
    yield { copyId };
    await released;
  }

  /**
   * Deletes the volumes into which a deployment has not finished copying data. Implements
   * `AppService.CancelCopy`.
   */
  async cancel(request: CopyRequest, call: Call): Promise<void> {
    const { action, sources } = this.#accept(request, call);
    await this.#update(request.application, { ...call, action }, async (before) => {
      this.#checkAuthor(request.application, { ...call, action });
      if (sources.copyId === "" || before.copyId !== sources.copyId) return undefined;
      return { ...before, origins: await this.#discard(before, { ...call, sources, action }), copyId: "" };
    });
  }

  /**
   * Implements `AppService.MarkOutdated`, which marks volumes as no longer having the current data. Throws
   * `precondition` if the application is deployed.
   */
  async markOutdated({ application, volumes }: MarkOutdatedRequest, call: Call): Promise<void> {
    const { store, volumeRecords } = this.#options;
    const action = `discard the volumes of "${application.slice(0, 64)}"`;
    checkAppName(application, action);
    await this.#update(application, { ...call, action }, (before) => {
      if (store.releases(application).length > 0) throw cannot(action, "precondition", "it is deployed");
      const ids = volumeRecords.holders().filter(({ name }) => volumes.includes(name)).map((
        { name, id },
      ) => [name, id]);
      return Promise.resolve({ ...before, outdated: { ...before.outdated, ...Object.fromEntries(ids) } });
    });
  }

  #accept({ application, sources = create(MountSourcesSchema) }: CopyRequest, { client }: Call) {
    const action = `deploy "${application.slice(0, 64)}"`;
    checkAppName(application, action);
    checkSources(sources, { application, action });
    checkTokenSources(sources, { client, action });
    return { action, sources };
  }

  /**
   * Throws unless the client may deploy the application. Copying data into its volumes is part of a
   * deployment, so beginning or canceling a copy needs the same permission.
   */
  #checkAuthor(application: string, { client, action }: Call & { action: string }): void {
    checkAuthor(application, { store: this.#options.store, client, action, definesServices: true });
  }

  async #update(
    application: string,
    call: Call & { action: string },
    next: (before: Directories) => Promise<Directories | undefined>,
  ): Promise<void> {
    const { store, appLocks, nodeId } = this.#options;
    await using _lock = releasing(await appLocks.take(application, call), nodeId);
    const directories = await next(new AppDirectories(this.#options).of(application));
    if (directories !== undefined) await store.directories.put(application, directories);
  }

  /**
   * Deletes the volumes that an interrupted attempt has only partly filled with host files, if the new
   * attempt (`sources`) fills them again. For each remaining volume, returns the record of where its initial
   * data came from.
   */
  async #discard(
    { origins }: Directories,
    { sources, action, by }: Call & { sources: MountSources; action: string },
  ) {
    const { volumeRecords, calls, recordSync, nodeId } = this.#options;
    const replaced = origins.filter((each) => each.isIncomplete && isReplaced(each, sources));
    const volumes = [...new Set(replaced.map(({ volume }) => volume))];
    for (const primary of volumes.flatMap((volume) => volumeRecords.holders(volume))) {
      await calls.removeVolume(primary, { by }).catch((error) => {
        if (error instanceof RuntimeError && error.code === "not-found") return;
        throw cannot(
          action,
          "precondition",
          `the unfinished copy ${primary.name} on ${primary.nodeName} cannot be deleted: ${reasonOf(error)}`,
        );
      });
      if (primary.nodeId !== nodeId) await recordSync.catchUpAll(primary.nodeId);
    }
    return origins.filter((each) => !replaced.includes(each));
  }
}
