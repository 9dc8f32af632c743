/** Changes the files of this node's volumes: by the edits that a client sends, and back to another version. */

import { randomBytes } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import {
  type FolderDelta,
  FolderDeltaSchema,
  FolderSummarySchema,
  type RestoreFolderResponse,
  RestoreFolderResponseSchema,
  type UpdateFolderRequest,
  type UpdateFolderResponse,
  type UpdateFolderStart,
} from "../../../proto/gen/hypercore/v1/folder_pb.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { syncFileSystem } from "../../../runtime/lib/files.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import {
  applyReceived,
  archiveFiles,
  changeModes,
  copyFiles,
  discardReceived,
  hashFiles,
  listFiles,
  receivedFolder,
  receiveFiles,
  type VolumeFolder,
} from "../../../runtime/volumes/file_edits.ts";
import { replacedName } from "../../../runtime/volumes/names.ts";
import type { Records } from "../../cluster/records/records.ts";
import { isPartFolder, isSharedVolume, type VolumePart } from "../../spec/volume_parts.ts";
import {
  changesBetween,
  changesOnlyMode,
  type FileChange,
  needsContent,
  parentsOf,
  replacesDirectory,
  restoredSummary,
  selectChanges,
  withParents,
} from "./core/folder_changes.ts";
import { digestOfFiles, type FolderFile } from "./core/folder_files.ts";
import { FolderHistory, type KnownPart, MAX_DELTA, TOO_LARGE } from "./folder_history.ts";
import type { NodeVolumes } from "./node_volumes.ts";
import {
  type ClusterVolumesOptions,
  notFound,
  refusal,
  type UsedVolumes,
  withRoom,
} from "./volume_service.ts";

/** Maximum length of a `PathSample`. */
const SHOWN_PATHS = 5;

export interface FolderUpdatesOptions extends Pick<ClusterVolumesOptions, "volumeRecords"> {
  records: Records;
  volumes: Pick<NodeVolumes, "confirm" | "requireRoom" | "create" | "remove">;
  manager: Pick<UsedVolumes, "volumes"> & {
    whilePaused(id: string, work: (signal: AbortSignal) => Promise<unknown>): Promise<void>;
  };
}

/** A part while one call works on it. */
type OpenPart = KnownPart & { dir: VolumeFolder; signal: AbortSignal };
type Messages = AsyncIterator<UpdateFolderRequest>;
type Updated = Partial<Omit<UpdateFolderResponse, "$typeName" | "$unknown">>;

/** What an update does besides putting the received files in place. */
interface Edits {
  removed: string[];
  modes: { path: string; mode: number }[];
}

/** Makes one change at a time to each volume. */
export class FolderUpdates {
  readonly history: FolderHistory;
  readonly #options: FolderUpdatesOptions;
  readonly #lock = new KeyedLock();

  constructor(options: FolderUpdatesOptions) {
    this.#options = options;
    this.history = new FolderHistory(options);
  }

  /** See `FolderService.Update`. */
  update(
    start: UpdateFolderStart,
    { rest, signal }: { rest: Messages; signal: AbortSignal },
  ): Promise<Updated> {
    const { paths, baseVersion, summary = create(FolderSummarySchema) } = start;
    paths.forEach(checkPath);
    return this.#change({ ...start, signal }, async (part) => {
      const before = this.history.summary(part);
      const hasEdits = paths.length > 0;
      if (baseVersion !== undefined && baseVersion !== before.version) {
        throw new Error("another deploy or a rollback has just changed its files; deploy again");
      }
      const isVersion = hasEdits && baseVersion !== undefined;
      const version = isVersion ? randomBytes(6).toString("hex") : before.version;
      const { isProvisional } = isVersion ? summary : before;
      const result = hasEdits ? await this.#replaceFiles(part, { start, rest, version }) : {};
      await this.history.putSummary(part, { ...summary, version, isProvisional });
      return { ...result, version };
    });
  }

  /** See `FolderVersionService.Restore`. */
  restore(
    request: VolumePart & { version: string; onlyFrom?: string },
    signal: AbortSignal,
  ): Promise<RestoreFolderResponse> {
    return this.#change({ ...request, signal }, async (part) => {
      const present = this.history.summary(part);
      if (request.onlyFrom && !(present.isProvisional && present.version === request.onlyFrom)) {
        return create(RestoreFolderResponseSchema);
      }
      const route = await this.history.route(part, request.version);
      if (route === undefined) {
        await this.history.putSummary(part, { ...present, isProvisional: false });
        return create(RestoreFolderResponseSchema, { isMissing: true });
      }
      const outcomes = new Map<string, "restored" | "deleted" | "left">();
      for (const version of route) {
        const delta = await this.history.delta(part, version);
        if (delta === undefined) throw new Error("its earlier files have just expired");
        const { due, left } = await this.#applyDelta(part, delta);
        for (const { path, to } of due.filter(isOfFile)) outcomes.set(path, to ? "restored" : "deleted");
        for (const { path } of left.filter(isOfFile)) outcomes.set(path, "left");
      }
      const samples = Map.groupBy(outcomes.keys(), (path) => outcomes.get(path)!).entries()
        .map(([outcome, paths]) => [outcome, { paths: paths.slice(0, SHOWN_PATHS), count: paths.length }]);
      return create(RestoreFolderResponseSchema, Object.fromEntries(samples));
    });
  }

  #change<T>(
    { volume, subpath, signal }: VolumePart & { signal: AbortSignal },
    work: (part: OpenPart) => Promise<T>,
  ): Promise<T> {
    return this.#lock.run(volume, async () => {
      const { id, dir } = await ownPart({ volume, subpath }, this.#options);
      try {
        return await work({ id, volume, subpath, dir, signal });
      } catch (error) {
        throw refusal("update", volume, reasonOf(error));
      } finally {
        await this.history.prune(Date.now());
      }
    }, { signal });
  }

  /** Receives the files while the workloads run, and keeps the old ones before the pause, which must be short. */
  async #replaceFiles(
    part: OpenPart,
    { start, rest, version }: { start: UpdateFolderStart; rest: Messages; version: string },
  ): Promise<Updated> {
    const { volumes } = this.#options;
    const { dir } = part;
    const { paths, stamp } = start;
    let hasBegun = false;
    let keptVolume: string | undefined;
    let undoProblem: string | undefined;
    try {
      const { kept, ...edits } = await this.#receive(part, rest);
      if (kept.length > 0) keptVolume = await this.#keepFiles(part, kept);
      if (start.baseVersion !== undefined && !start.replacesData) {
        undoProblem = await this.#keepDelta(part, { ...edits, version }).then(() => undefined, reasonOf);
      }
      const check = async (signal: AbortSignal) => {
        if (digestOfFiles(await listFiles(dir, { paths, signal }), "stamp") !== stamp) {
          throw new Error("a service has just written to the edited files; deploy again");
        }
        hasBegun = true;
      };
      await this.#apply(part, { ...edits, check });
      return { keptVolume, undoProblem };
    } catch (cause) {
      // If this fails, the volume expires.
      if (keptVolume && !hasBegun) await volumes.remove(keptVolume).catch(() => {});
      const rescue = keptVolume && hasBegun ? `; its old files are in the volume ${keptVolume}` : "";
      throw new Error(reasonOf(cause) + rescue, { cause });
    } finally {
      await discardReceived(dir);
    }
  }

  async #receive({ dir, signal }: OpenPart, rest: Messages): Promise<Edits & { kept: string[] }> {
    const removed: string[] = [];
    const kept = new Set<string>();
    const modes: Edits["modes"] = [];
    let isComplete = false;
    async function* data() {
      for (let next = await rest.next(); !next.done; next = await rest.next()) {
        const { request } = next.value;
        if (request.case === "removed") removed.push(checkPath(request.value));
        if (request.case === "kept") kept.add(checkPath(request.value));
        if (request.case === "newMode") modes.push({ ...request.value, path: checkPath(request.value.path) });
        if (request.case === "data") yield request.value;
        isComplete = request.case === "end";
      }
    }
    await receiveFiles(dir, {
      archive: withRoom(data(), () => this.#options.volumes.requireRoom([])),
      signal,
    });
    if (!isComplete) throw new Error("the archive is incomplete");
    return { removed, modes, kept: [...kept] };
  }

  /** Makes the changes of a delta to the files that are still as it expects, and replaces it by its reverse. */
  async #applyDelta(part: OpenPart, { changes, archive, summary: earlier }: FolderDelta) {
    const { dir, signal } = part;
    const { version } = earlier!;
    const paths = pathsOf(changes).map(checkPath);
    const trees = pathsOf(changes.filter(replacesDirectory));
    const present = await listExactly(part, { paths, trees });
    await addDigests(
      part,
      changes.flatMap((each) => changesOnlyMode(each) ? [] : present.get(each.path) ?? []),
    );
    const { due, left } = selectChanges(changes, present);
    const edits = {
      removed: pathsOf(due.filter(({ from, to }) => from && from.type !== to?.type)),
      modes: due.filter(changesOnlyMode).map(({ path, to }) => ({ path, mode: to!.mode })),
    };
    const check = async (signal: AbortSignal) => {
      const now = await listExactly({ dir, signal }, { paths: pathsOf(due) });
      const isChanged = (path: string) => now.get(path)?.stamp !== present.get(path)?.stamp;
      if (withParents(pathsOf(due)).some(isChanged)) {
        throw new Error("a service has just written to its files");
      }
    };
    try {
      await receiveFiles(dir, { archive: ReadableStream.from([archive]), signal });
      const needed = new Set(withParents(pathsOf(due.filter(needsContent))));
      await discardReceived(
        dir,
        withParents(pathsOf(changes.filter(needsContent))).filter((path) => !needed.has(path)),
      );
      // These files came from a project, so they need not be kept at all costs.
      await this.#keepDelta(part, { ...edits, version }).catch(() => {});
      await this.#apply(part, { ...edits, check });
    } finally {
      await discardReceived(dir);
    }
    const restored = [...new Set<FileChange>(changes).difference(new Set(left))];
    await this.history.putSummary(
      part,
      restoredSummary(this.history.summary(part), { earlier: earlier!, restored }),
    );
    await this.history.removeDelta(part, version);
    return { due, left };
  }

  /** Stores the delta that leads back from `version`, which the received files and these edits are about to make. */
  async #keepDelta(part: OpenPart, { removed, modes, version }: Edits & { version: string }): Promise<void> {
    const { dir, signal } = part;
    const stage = { dir: receivedFolder(dir), signal };
    const received = await listFiles(stage.dir, { paths: ["."], signal });
    const paths = [...new Set([...pathsOf(received), ...removed])];
    const before = await listExactly(part, { paths: [...paths, ...pathsOf(modes)] });
    const lost = paths.flatMap((path) => before.get(path) ?? []);
    if (sizeOf(lost) > MAX_DELTA.plainBytes) throw new Error(TOO_LARGE);
    await addDigests(part, lost);
    await addDigests(stage, received);
    const after = new Map(before);
    for (const path of removed) after.delete(path);
    for (const file of received) after.set(file.path, file);
    for (const { path, mode } of modes) after.set(path, { ...after.get(path)!, mode });
    const changes = changesBetween(after, before);
    const summary = this.history.summary(part);
    const archive = await archiveFiles(dir, {
      paths: pathsOf(changes.filter(needsContent)),
      maxBytes: MAX_DELTA.plainBytes,
      signal,
    });
    if (archive === undefined) throw new Error(TOO_LARGE);
    await this.history.putDelta(
      part,
      create(FolderDeltaSchema, { baseVersion: version, changes, archive, summary }),
    );
  }

  /** Pauses the workloads to `check` that they have not written to the files, and to replace these. */
  async #apply(
    part: OpenPart,
    { removed, modes, check }: Edits & { check: (signal: AbortSignal) => Promise<void> },
  ): Promise<void> {
    const { manager, volumes } = this.#options;
    const { volume, dir, signal } = part;
    const apply = async (signal: AbortSignal) => {
      await check(signal);
      await applyReceived(dir, { paths: removed, signal });
      await changeModes(dir, { modes, signal });
    };
    await syncFileSystem(dir.root);
    const { usedBy } = await ownPart(part, this.#options);
    await (usedBy === undefined ? apply(signal) : manager.whilePaused(usedBy, apply));
    await syncFileSystem(dir.root);
    await volumes.confirm(volume, signal);
  }

  /** Copies files to a new volume, and returns its name. Throws `exhausted` if the disk has no room for them. */
  async #keepFiles({ volume, dir, signal }: OpenPart, paths: string[]): Promise<string> {
    const { volumes, volumeRecords } = this.#options;
    let atMs = Date.now();
    while (volumeRecords.holders(replacedName(volume, atMs)).length > 0) atMs += 1_000;
    const name = replacedName(volume, atMs);
    await volumes.create(name, {
      workload: "",
      target: "",
      sizeBytes: sizeOf(await listFiles(dir, { paths, signal })),
      fill: (target) => copyFiles(dir, { paths, target: `${target}/data`, signal }),
    });
    return name;
  }
}

/** Returns what a volume of this node has at and below some paths, with the digests of the contents. Throws `not-found`. */
export async function listOwnFiles(
  { paths, ...part }: VolumePart & { paths: readonly string[] },
  { manager, signal }: Pick<FolderUpdatesOptions, "manager"> & { signal: AbortSignal },
): Promise<FolderFile[]> {
  const { dir } = await ownPart(part, { manager });
  const files = await listFiles(dir, { paths: paths.map(checkPath), signal });
  await addDigests({ dir, signal }, files);
  return files;
}

/** Lists `paths`, their parents, and all that is in `trees`, by path. Omits what lies behind a symbolic link. */
async function listExactly(
  { dir, signal }: Pick<OpenPart, "dir" | "signal">,
  { paths, trees = [] }: { paths: string[]; trees?: string[] },
) {
  const files = [
    ...await listFiles(dir, { paths: withParents(paths), isShallow: true, signal }),
    ...trees.length > 0 ? await listFiles(dir, { paths: trees, signal }) : [],
  ];
  const links = new Set(pathsOf(files.filter(({ type }) => type === "l")));
  const direct = files.filter(({ path }) => !parentsOf(path).some((parent) => links.has(parent)));
  return new Map(direct.map((file) => [file.path, file]));
}

/** Sets the `content` of listed files. A write since the listing fails the comparison of the stamps. */
async function addDigests(
  { dir, signal }: Pick<OpenPart, "dir" | "signal">,
  files: FolderFile[],
): Promise<void> {
  const paths = pathsOf(files.filter(({ type }) => type === "f"));
  if (paths.length === 0) return;
  const hashes = await hashFiles(dir, { paths, signal });
  for (const file of files) file.content = hashes.get(file.path) ?? file.content;
}

function pathsOf(files: readonly { path: string }[]): string[] {
  return files.map(({ path }) => path);
}

function sizeOf(files: readonly { sizeBytes: number }[]): number {
  return files.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
}

function isOfFile({ from, to }: FileChange): boolean {
  return (to ?? from)!.type !== "d";
}

async function ownPart(
  { volume: name, subpath }: VolumePart,
  { manager }: Pick<FolderUpdatesOptions, "manager">,
) {
  if (subpath !== "" && !(isSharedVolume(name) && isPartFolder(subpath))) {
    throw refusal("open", name, `"${subpath.slice(0, 128)}" is not the folder of a path in it`);
  }
  const volume = (await manager.volumes()).find((each) => each.name === name);
  if (volume?.path === undefined) throw notFound(name);
  return { ...volume, dir: { root: volume.path, subpath } };
}

function checkPath(path: string): string {
  if (path === "." || !/\0|(^|\/)\.{0,2}(\/|$)/.test(path)) return path;
  throw new RuntimeError(
    "invalid",
    `Cannot accept path "${path.slice(0, 128)}": it must lie within the volume`,
  );
}
