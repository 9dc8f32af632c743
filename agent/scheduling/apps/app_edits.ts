import type { AppRevision, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  FolderVersionService,
  type PathSample,
  type RestoreFolderResponse,
} from "../../../proto/gen/hypercore/v1/folder_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { ownerByName } from "../../../runtime/volumes/names.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { ClusterEvents } from "../../cluster/state/cluster_events.ts";
import { type OnBehalf, onBehalfOf } from "../../rpc/principal.ts";
import { MAX_FOLDERS } from "../../spec/folder_volumes.ts";
import { isSamePart, partName, type VolumePart } from "../../spec/volume_parts.ts";
import type { FolderUpdates } from "../../storage/volumes/folder_updates.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { AppLocks } from "./app_locks.ts";
import type { AppStore } from "./app_store.ts";
import type { AppsView } from "./core/apps_core.ts";
import { foldersOf, type FolderVersion, type FolderVersions, mountedParts } from "./core/folder_versions.ts";

/** Interval of {@linkcode AppEdits.sweep}, milliseconds. */
export const EDIT_SWEEP_MS = 60_000;
/** Age from which edits that no deployment has followed are undone, milliseconds. One that follows later makes them again. */
export const ABANDONED_MS = 10 * 60_000;
/** Age from which they stay, because the application has run with them for so long; milliseconds. */
const ACCEPTED_MS = 24 * 3_600_000;
const RESTORE_MS = 120_000;
/** Limits of `AppRollout.file_notes`: their number, and the characters of a path. */
const MAX_NOTES = 16, MAX_PATH_LENGTH = 100;

export interface AppEditsOptions {
  nodeId: string;
  nodeName: string;
  store: AppStore;
  view: Pick<AppsView, "isCurrent" | "hasQuorum" | "rank">;
  locks: Pick<AppLocks, "take">;
  updates: FolderUpdates;
  volumeRecords: Pick<VolumeRecords, "holders" | "homes">;
  network: Pick<PeerNetwork, "client">;
  events: Pick<ClusterEvents, "emit">;
  signal: AbortSignal;
  log: Log;
}

/** Makes the edits that a deployment has sent to volumes a part of its revision. See docs/explanations/compose.md. */
export class AppEdits {
  readonly #options: AppEditsOptions;

  constructor(options: AppEditsOptions) {
    this.#options = options;
  }

  /** Returns the versions of a deployment's folders: as it has `sent` them, or as in the revision `before`, or else as they are. */
  versions(
    application: string,
    { services, sent, before }: { services: readonly Service[]; sent: FolderVersions; before?: AppRevision },
  ): FolderVersions {
    const versions = new Map(Object.entries(before?.folderVersions ?? {}));
    const known = new Set(before && foldersOf(before).map(partName));
    for (const [name, part] of mountedParts(services)) {
      if (ownerByName(part.volume) !== application) continue;
      if (/^([0-9a-f]{12})?$/.test(sent[name])) versions.set(name, sent[name]);
      else if (!known.has(name)) {
        versions.set(name, this.#options.updates.history.summary(this.#withId(part)).version);
      }
    }
    return Object.fromEntries([...versions].filter(([, version]) => version !== "").slice(-MAX_FOLDERS));
  }

  /** Performs the step `files` of a rollout, and stores its progress. Tries all folders before it throws. */
  async apply(
    application: string,
    { folders, by }: OnBehalf & { folders: readonly FolderVersion[] },
  ): Promise<void> {
    const { store } = this.#options;
    const failures: unknown[] = [];
    for (const folder of folders) {
      const notes = await this.#restore(application, { folder, by }).catch((error) =>
        void failures.push(error)
      );
      const rollout = store.rollout(application)?.value;
      if (notes === undefined || rollout === undefined) continue;
      await store.putRollout(application, {
        ...rollout,
        folderVersions: { ...rollout.folderVersions, [partName(folder)]: folder.version },
        fileNotes: [...rollout.fileNotes, ...notes].slice(-MAX_NOTES),
      }, rollout);
    }
    if (failures.length > 0) throw failures[0];
  }

  /** See `AppService.CancelEdits`. Returns a sentence for each folder that had such edits. */
  async cancel(application: string, { sent, by }: OnBehalf & { sent: FolderVersions }): Promise<string[]> {
    const { locks, signal } = this.#options;
    const notes: string[] = [];
    const lock = await locks.take(application, { action: `undo the edits of "${application}"`, by, signal });
    try {
      for (const folder of this.#wanted(application)) {
        const onlyFrom = sent[partName(folder)];
        if (onlyFrom) notes.push(...await this.#restore(application, { folder, onlyFrom, by }));
      }
      return notes;
    } finally {
      await lock.release();
    }
  }

  /** Undoes the edits of clients that have vanished before their rollout, and removes expired files. Never throws. */
  async sweep(nowMs: number): Promise<void> {
    const { store, view, updates: { history }, log } = this.#options;
    if (!view.isCurrent || !view.hasQuorum) return;
    const warn = (error: unknown) => log.warn("cannot clean up sent edits", { reason: reasonOf(error) });
    if (view.rank("") === 0) await history.prune(nowMs).catch(warn);
    for (const application of [...store.names].filter((name) => view.rank(name) === 0)) {
      await this.#cancelAbandoned(application, nowMs).catch(warn);
    }
  }

  async #cancelAbandoned(application: string, nowMs: number): Promise<void> {
    const { history } = this.#options.updates;
    for (const folder of this.#wanted(application)) {
      const part = this.#withId(folder);
      const ageMs = nowMs - history.changedAtMs(part);
      if (ageMs < ABANDONED_MS || ageMs > ACCEPTED_MS) continue;
      const { version, isProvisional } = history.summary(part);
      if (isProvisional && version !== folder.version) {
        await this.cancel(application, { sent: { [partName(folder)]: version } });
      }
    }
  }

  /** Returns the application's own folders in the revision that is to run. */
  #wanted(application: string): FolderVersion[] {
    const { store } = this.#options;
    const desired = store.record(application)?.revision ?? "";
    const rollout = store.rollout(application)?.value;
    const hasFailed = rollout?.revision === desired && rollout.phase === "failed";
    const revision = store.revision(application, hasFailed ? rollout.serving : desired);
    return (revision ? foldersOf(revision) : []).filter(({ volume }) => ownerByName(volume) === application);
  }

  async #restore(
    application: string,
    { folder, onlyFrom, by }: OnBehalf & { folder: FolderVersion; onlyFrom?: string },
  ): Promise<string[]> {
    const { nodeId, nodeName, store, updates, volumeRecords, network, events } = this.#options;
    const [holder] = volumeRecords.holders(folder.volume);
    const request = { ...folder, onlyFrom };
    if (holder === undefined) return [];
    const live = volumeRecords.homes.of(application)?.folders.find((each) => isSamePart(each, folder));
    if (live !== undefined) {
      return [`${live.path} of "${application}": left as it is, because it is in place`];
    }
    using deadline = new AbortScope([this.#options.signal], { timeoutMs: RESTORE_MS });
    const call = { signal: deadline.signal, timeoutMs: NO_TIMEOUT, headers: onBehalfOf(by) };
    const result = holder.nodeId === nodeId
      ? await updates.restore(request, call.signal)
      : await network.client(FolderVersionService, holder.nodeId).restore(request, call);
    const text = resultText(result);
    if (text === "") return [];
    const path = store.folders(application).parts.find((each) => isSamePart(each, folder))?.path;
    const note = `${path ?? partName(folder)} of "${application}": ${text}`;
    events.emit(nodeName, { case: "note", value: note }, { name: application, isShared: true });
    return [note];
  }

  #withId(part: VolumePart) {
    return { ...part, id: this.#options.volumeRecords.holders(part.volume).at(0)?.id ?? "" };
  }
}

function resultText({ isMissing, restored, deleted, left }: RestoreFolderResponse): string {
  if (isMissing) {
    return "left as it is, because the cluster has not kept the files of that revision; deploy them from the project";
  }
  return [
    restored && `put back ${pathsText(restored)}`,
    deleted && `deleted ${pathsText(deleted)}`,
    left && `left ${pathsText(left)}, which changed after the deploy`,
  ].filter(Boolean).join("; ");
}

function pathsText({ paths, count }: PathSample): string {
  const more = count > paths.length ? ` and ${count - paths.length} more` : "";
  return paths.map((path) => `"${path.slice(-MAX_PATH_LENGTH)}"`).join(", ") + more;
}
