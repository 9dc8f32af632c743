/**
 * Keeps the stored copies of small read-only paths current. A service on the home node sees each edit of such
 * a path, and must not get the older files back when it moves or fails over. See `Mount.home`.
 */

import { createHash } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import {
  ContentFileSchema,
  type Mount,
  type VmSpawnRequest,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type Content, ContentSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { SourceDisks } from "../../../runtime/volumes/source_disks.ts";
import { releasing } from "../../cluster/state/locks.ts";
import { copiedMounts, sourcesOfCopies } from "../../spec/home/home_paths.ts";
import type { SourceEdit } from "../../spec/home/source_changes.ts";
import type { Workload } from "../../workloads/workload.ts";
import type { AppGarbage } from "../store/app_garbage.ts";
import { outcomeOf } from "../rollout/rollout_stream.ts";
import { type SmallContent, smallContent } from "./path_contents.ts";
import { EditWatch, metadataAt, readSettled } from "./edit_watch.ts";
import { applySourceChanges, type SourceChangesOptions } from "./source_changes.ts";

/** Interval between two looks at the paths, in milliseconds. */
const POLL_MS = 1_000;
/** How long a path must stay unchanged after it was read for storing, in milliseconds. */
const SETTLE_MS = 250;
/** Maximum length of the reason for a failed update, which all nodes receive, in characters. */
const MAX_PROBLEM_LENGTH = 300;

export interface StoredCopiesOptions extends SourceChangesOptions {
  nodeName: string;
  garbage: Pick<AppGarbage, "reserve" | "collect">;
  sourceDisks: Pick<SourceDisks, "unmountedAt">;
  log: Log;
}

/** A replica's bind mount on this node, for which other nodes get a copy. */
interface CopiedPath {
  /** Absent if no replica on this node mounts the path, because all have copies. */
  workload?: Workload;
  service: string;
  mount: Mount;
  /** The template of the replica's service, from which a failover starts the replica. */
  template: VmSpawnRequest;
  /** Whether the plan of root's latest deployment has said that other nodes get a copy. A token's rollback does not change that. */
  mayBeCopied: boolean;
}

/** A path whose stored copy is out of date. `content` is absent if the path has outgrown a copy, or may not be copied. */
interface EditedPath extends CopiedPath {
  content: SmallContent | undefined;
}

/** Stores the edits of the paths that this node's replicas mount. */
export class StoredCopies implements AsyncDisposable {
  readonly #options: StoredCopiesOptions;
  readonly #turns = new KeyedLock();
  readonly #closing = new AbortController();
  /** By application. */
  readonly #watches = new Map<string, EditWatch>();

  constructor(options: StoredCopiesOptions) {
    this.#options = options;
  }

  start(): void {
    repeat(() => this.#pollAll(), { everyMs: POLL_MS, signal: this.#closing.signal });
  }

  /**
   * Stores the current files of an application's paths on this node, if they were edited. Throws if there are
   * edits that cannot be stored. Covers the paths that replicas mount here, and all those of `service`.
   */
  async update(application: string, service?: string): Promise<void> {
    if (this.#pathsOf(application, service).length === 0) return;
    const { signal } = this.#closing;
    await this.#turns.run(application, () => this.#update(application, service), { signal });
  }

  /** Does not wait for an update, because the file system of a path may hang. */
  [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    return Promise.resolve();
  }

  #pollAll(): void {
    const { manager, nodeName } = this.#options;
    const applications = new Set(
      manager.list().filter(({ record }) => copiedMounts(record.request, nodeName).length > 0)
        .flatMap(({ spec }) => spec.replica?.application ?? []),
    );
    for (const name of this.#watches.keys().filter((name) => !applications.has(name))) {
      this.#watches.delete(name);
    }
    for (const name of applications) if (!this.#turns.isBusy(name)) void this.#poll(name);
  }

  async #poll(application: string): Promise<void> {
    const { store } = this.#options;
    const watch = this.#watches.getOrInsertComputed(application, () => new EditWatch());
    if (!watch.tick()) return;
    const look = async () => {
      const paths = this.#pathsOf(application);
      const entries = await Promise.all([...new Set(paths.map(({ mount }) => mount.source))].map(metadataAt));
      // A new replica or revision may have older copies, even though the files have not changed.
      const users = [store.rollout(application)?.value.phase, paths.map(({ workload }) => workload?.id)];
      const state = JSON.stringify([store.record(application)?.revision, users, entries]);
      if (!watch.isDue(state, entries.flat().length)) return;
      await this.#update(application);
      watch.stored();
    };
    await this.#turns.run(application, look).catch((error) => this.#report(application, reasonOf(error)));
  }

  async #update(application: string, service?: string): Promise<void> {
    await this.#storeEdits(application, service).catch((error) => {
      if (service === undefined) this.#report(application, reasonOf(error));
      throw error;
    });
    this.#report(application, undefined);
  }

  /** Publishes with the replicas why their stored copies are out of date, or that they are current. */
  #report(application: string, problem: string | undefined): void {
    const { manager, nodeName, log } = this.#options;
    if (this.#closing.signal.aborted) return;
    const reason = problem?.slice(0, MAX_PROBLEM_LENGTH);
    const replicas = manager.list().filter(({ spec }) => spec.replica?.application === application);
    if (reason !== undefined && !replicas.some(({ copyProblem }) => copyProblem === reason)) {
      log.warn("cannot store the edited files of an application", { application, reason });
    }
    for (const each of replicas) {
      each.setCopyProblem(copiedMounts(each.record.request, nodeName).length > 0 ? reason : undefined);
    }
  }

  async #storeEdits(application: string, service: string | undefined): Promise<void> {
    const { nodeId, locks, garbage } = this.#options;
    const { signal } = this.#closing;
    const action = `store the edited files of "${application}"`;
    const paths = () => this.#pathsOf(application, service);
    if ((await this.#editedPaths(paths(), smallContent)).length === 0) return;
    signal.throwIfAborted();
    // Delete the copies that the previous update has replaced. Until now, other nodes may have needed them.
    await garbage.collect(application);
    const lock = await locks.take(application, { action, signal, by: "the storing of edited files" });
    await using _lock = releasing(lock, nodeId);
    // Look again, because taking the lock has fetched the application's latest records.
    const settling = { read: smallContent, pause: () => sleep(SETTLE_MS, signal) };
    const edited = await this.#editedPaths(paths(), (path) => readSettled(path, settling));
    await this.#store(application, { edited, action }).catch((error) => {
      if (!(error instanceof RuntimeError) || error.code !== "exhausted") throw error;
      return this.#store(application, {
        edited: edited.map((each) => ({ ...each, content: undefined })),
        action,
      });
    });
  }

  /**
   * Replaces the copies of the edited paths. A path without a copy pins its service to this node, as after a
   * deployment of a large path.
   */
  async #store(
    application: string,
    { edited, action }: { edited: readonly EditedPath[]; action: string },
  ): Promise<void> {
    const { store, log } = this.#options;
    if (edited.length === 0) return;
    const key = store.record(application)!.revision;
    const value = store.revisions.get(application, key);
    if (value === undefined) throw cannot(action, "unavailable", "this node lacks its latest revision");
    const contents = new Map<string, Content>();
    const changes = edited.map(({ workload, template, service, mount, content }): SourceEdit => {
      const change = { service, mount, path: mount.source };
      const before = template.files.find(({ target }) => target === mount.target);
      if (workload === undefined && content?.isDirectory !== before?.isDirectory) {
        const reason =
          `${mount.source} has outgrown its copy or has changed its type; run "hypercore up" on ${mount.home}`;
        throw cannot(action, "precondition", reason);
      }
      if (content === undefined) return { ...change, pins: true };
      const { data, access, isDirectory } = content;
      const digest = editDigest(data);
      contents.set(digest, create(ContentSchema, { digest, data: new Uint8Array(data) }));
      const record = `content/${application}/${digest}`;
      const copy = create(ContentFileSchema, { record, target: mount.target, ...access, isDirectory });
      return { ...change, copy };
    });
    await applySourceChanges(
      { application, changes, contents: [...contents.values()] },
      {
        ...this.#options,
        action,
        desired: { key, value },
        // The controller of a rollout writes the revisions too, so they must wait for the next update.
        keepsRevisions: outcomeOf(application, key, store) === undefined,
      },
    );
    for (const { service, path } of changes.filter(({ pins }) => pins)) {
      log.warn("a service stays on this node, because an edited path cannot be copied", {
        application,
        service,
        path,
      });
    }
  }

  async #editedPaths(all: readonly CopiedPath[], read: typeof smallContent): Promise<EditedPath[]> {
    const bySource = Map.groupBy(all, ({ mount }) => mount.source);
    const edited = await Promise.all(Array.from(bySource, async ([source, paths]) => {
      if (!await this.#isPresent(source)) return [];
      const content = await read(source);
      // A path that has vanished meanwhile was read as an empty directory.
      if (!await this.#isPresent(source)) return [];
      const isStale = ({ workload, template, mount }: CopiedPath) =>
        [workload?.record.request ?? template, template].some((request) =>
          !this.#hasCopy(request, { mount, content })
        );
      return paths.filter(isStale).map((each) => ({
        ...each,
        content: each.mayBeCopied ? content : undefined,
      }));
    }));
    return edited.flat();
  }

  /**
   * Whether a path has the files that a service would get at its next start. A path that is missing, leads
   * through a new link, or lacks its disk keeps its stored copy.
   */
  async #isPresent(source: string): Promise<boolean> {
    if (await this.#options.sourceDisks.unmountedAt(source) !== undefined) return false;
    return await Deno.realPath(source).then((path) => path === source, () => false);
  }

  #hasCopy(
    { files }: VmSpawnRequest,
    { mount, content }: Pick<EditedPath, "mount" | "content">,
  ): boolean {
    const file = files.find(({ target }) => target === mount.target);
    if (file === undefined || content === undefined) return false;
    const { data, access: { uid, gid, mode }, isDirectory } = content;
    const stored = this.#options.store.revisions.content(file.record);
    return file.uid === uid && file.gid === gid && file.mode === mode && file.isDirectory === isDirectory &&
      stored?.length === data.length && stored.every((byte, at) => byte === data[at]);
  }

  #pathsOf(application: string, name?: string): CopiedPath[] {
    const { store, nodeName } = this.#options;
    if (store.record(application)?.isRemoving !== false) return [];
    const mounted = this.#mountedPaths(application);
    const service = store.desiredReleases(application).find((each) => each.service.name === name)?.service;
    if (service === undefined) return mounted;
    const { template, sentMounts } = service;
    const unmounted = sourcesOfCopies(service).filter((mount) =>
      mount.home === nodeName && template.files.some(({ target }) => target === mount.target) &&
      (sentMounts.includes(mount) || this.#mayBeCopied(application, mount)) &&
      !mounted.some((each) => each.service === name && each.mount.target === mount.target)
    );
    return [
      ...mounted,
      ...unmounted.map((mount) => ({ service: service.name, mount, template, mayBeCopied: true })),
    ];
  }

  #mayBeCopied(application: string, { source }: Mount): boolean {
    const { store, nodeName } = this.#options;
    const deployed = store.directories.get(application).rootMounts.map(({ mount }) => mount!);
    return copiedMounts({ mounts: deployed }, nodeName).some((each) => each.source === source);
  }

  #mountedPaths(application: string): CopiedPath[] {
    const { manager, store, nodeName } = this.#options;
    return manager.list().filter(({ spec }) => spec.replica?.application === application).flatMap(
      (workload) => {
        const { service } = workload.spec.replica!;
        const mounts = copiedMounts(workload.record.request, nodeName);
        const template = mounts.length === 0 ? undefined : store.templateOf(application, workload.id);
        if (template === undefined || !workload.record.isComplete) return [];
        return mounts.map((mount) => ({
          workload,
          service,
          mount,
          template,
          mayBeCopied: this.#mayBeCopied(application, mount),
        }));
      },
    );
  }
}

/**
 * Returns a name for edited content that differs from the name that a deployment gives the same content. The
 * next `up` therefore still replaces the replicas, whose programs may not have read the edit.
 */
function editDigest(data: Uint8Array): string {
  return createHash("sha256").update("edit\0").update(data).digest("hex").slice(0, 32);
}
