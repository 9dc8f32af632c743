/** Lists and copies single files of a backup. */

import { posix, resolve } from "node:path";
import { type DirectoryPaths, withDirectoryPaths } from "../../../runtime/lib/wording/directory_names.ts";
import {
  type BackupFile,
  BackupFileService,
  type ReadBackupFilesResponse,
  type SelectedBackup,
} from "../../../proto/gen/hypercore/v1/backup_files_pb.ts";
import { FileService } from "../../../proto/gen/hypercore/v1/files_pb.ts";
import { ignoreMissing } from "../../../runtime/lib/files.ts";
import { apiError, connectApi } from "../../client/mod.ts";
import { showProgress } from "../../client/operations.ts";
import { enteredDirectory } from "../../compose/managed_directories.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import { lastPart, local, LocalError, localTarget, withExtracted } from "../../file_transfer/local_target.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { writeArchive } from "../../output/archive.ts";
import { formatBytes, formatLines, formatTime, printable } from "../../output/mod.ts";
import { type CopyEndpoint, parsePlace } from "../../parse/place.ts";
import { awayDirectory } from "../../current_project/away_directory.ts";
import { resolveNames } from "../../current_project/mod.ts";
import { findManagedPath } from "../volumes/paths.ts";
import { type Copy, type CopyOptions, messages } from "./cp.ts";

/** Suffix that marks each file type in a listing, as with `ls -F`. */
const MARKS: Partial<Record<BackupFile["type"], string>> = { dir: "/", symlink: "@", fifo: "|" };

/** The flags that select a backup. */
export interface BackupChoice {
  /**
   * Selects the newest backup at or before this time, in milliseconds since the epoch. Zero or absent selects
   * the newest backup.
   */
  at?: number;
  offsite?: true;
}

/** The file or directory of a backup that the user has named. */
interface Source {
  request: { source: string; path: string; atMs: bigint; offsite?: true };
  /** The name under which the file or directory is saved when it is copied into a target directory. */
  name: string;
  /** The absolute host path, if the user named a path in a managed directory. */
  hostPath?: string;
  /**
   * If the user named a host path in a managed directory: that directory's path, keyed by its volume's name.
   * Otherwise empty.
   */
  directories: DirectoryPaths;
}

/**
 * Runs `hypercore backup list SOURCE:/PATH`, or the same with a path in a managed directory. Prints the entries of a directory as they
 * arrive, or one file.
 */
export async function listBackupFiles(
  source: string,
  options: ClientOptions & BackupChoice & { json?: true },
  io: Io,
): Promise<number> {
  const action = `Cannot list "${printable(source)}"`;
  const from = await findSource(source, { action, options, io });
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  let selected: SelectedBackup | undefined;
  try {
    for await (
      const { backup, files } of api.client(BackupFileService).list(from.request, interrupt.callOptions)
    ) {
      selected = backup!;
      const lines = options.json
        ? files.map((file) => `${JSON.stringify(fileJson(file, backup!))}\n`).join("")
        : formatLines(files.map(fileLine));
      await io.out(lines);
    }
  } catch (error) {
    throw interrupt.error(action, () => withPaths(apiError(action, api, error), from));
  }
  if (!options.json) await io.err(backupLine(selected!));
  return exitCode.ok;
}

/**
 * Runs `hypercore cp --at TIME SOURCE:/PATH TARGET`. The target is a local path, `-` for a tar archive, or a
 * path in a workload. Unlike a normal `cp`, it never overwrites anything, because an existing file is
 * probably newer and may be in no backup. A file in a managed directory can be restored to its own path; the
 * existing file is then kept under another name.
 */
export async function copyFromBackup(
  { source, target }: { source: string; target: string },
  options: CopyOptions & BackupChoice,
  io: Io,
): Promise<number> {
  if (source === "-") {
    throw new UsageError("--at and --offsite need a file as the source, such as ./.env or web:/data/file");
  }
  const action = `Cannot copy "${printable(source)}" to "${printable(target)}"`;
  const to = parsePlace(target);
  const from = await findSource(source, { action, options, io });
  const { request, name } = from;
  const api = connectApi(options, io);
  if (to !== undefined) [to.id] = await resolveNames([to.id], { options, io });
  using interrupt = untilInterrupted(io);
  const ended = new AbortController();
  const signal = AbortSignal.any([interrupt.signal, ended.signal]);
  const copy = { api, io, keepsOwners: options.archive === true, signal };
  try {
    const destination = to !== undefined
      ? await inWorkload(to, { name, copy })
      : target === "-"
      ? standardOutput(name, io)
      : await onThisMachine(target, { from, copy });
    const responses = api.client(BackupFileService)
      .read({ ...request, name: destination.name }, { signal, timeoutMs: 0 })[Symbol.asyncIterator]();
    const { backup, isFolder }: ReadBackupFilesResponse = (await responses.next()).value;
    if (destination.needsDirectory && !isFolder) throw new LocalError(`there is no directory "${target}"`);
    {
      await using _progress = showProgress(api, { io, volume: backup!.volume, kinds: ["backup-read"] });
      await destination.write({ [Symbol.asyncIterator]: () => responses }, { isFolder });
    }
    await io.err(backupLine(backup!) + formatLines(destination.report?.() ?? []));
    return exitCode.ok;
  } catch (error) {
    if (error instanceof LocalError) {
      throw new CommandError(`${action}: ${error.message}`, exitCode.failed, { cause: error });
    }
    throw interrupt.error(action, () => withPaths(apiError(action, api, error), from));
  } finally {
    ended.abort();
  }
}

/** The destination for the archive of a file or directory from a backup. */
interface Destination {
  /** Name that the file or directory must have in the archive. */
  name: string;
  /**
   * Whether the user gave a new path that ends with a slash, so that only a directory may be restored there.
   */
  needsDirectory: boolean;
  write(archive: AsyncIterable<{ data: Uint8Array }>, content: { isFolder: boolean }): Promise<void>;
  /** Returns the lines that tell the user what `write` has done. */
  report?(): string[];
}

function standardOutput(name: string, io: Io): Destination {
  if (io.stdoutIsTerminal) {
    throw new UsageError("cannot write an archive to a terminal: redirect standard output to a file");
  }
  return { name, needsDirectory: false, write: (archive) => writeArchive(archive, io) };
}

/**
 * Returns a destination on this machine for files that are copied out of a backup. The files appear there
 * only once they are complete.
 */
async function onThisMachine(
  target: string,
  { from: { name, hostPath, directories }, copy }: { from: Source; copy: Copy },
): Promise<Destination> {
  const cwd = copy.io.cwd();
  const away = awayDirectory({ files: [target], cwd });
  if (away !== undefined) {
    throw new LocalError(
      `the managed directory ${away.path} is unavailable on this node. Choose a target outside it`,
    );
  }
  const { type, directory, path: given } = await local(localTarget(target));
  const path = type === "directory" ? `${given.replace(/\/+$/, "")}/${name}` : given;
  const entered = enteredDirectory(resolve(cwd, path), Object.values(directories).map((path) => ({ path })));
  const isOwnPath = entered !== undefined && posix.resolve(entered.path, entered.rest) === hostPath;
  const needsDirectory = type === "nothing" && target.endsWith("/");
  if (isOwnPath) return { ...inPlace(path, { directory, copy }), needsDirectory };
  const requireFree = async () => {
    if (await local(Deno.lstat(path).catch(ignoreMissing))) throw taken(path);
  };
  await requireFree();
  return {
    name: lastPart(path),
    needsDirectory,
    write: (archive) =>
      withExtracted(archive, { ...copy, directory }, async (draft) => {
        await requireFree();
        await local(Deno.rename(`${draft}/${lastPart(path)}`, path));
      }),
  };
}

/**
 * Returns the destination for restoring a file or directory to its own path. An existing file is kept under a
 * numbered name, as with `cp --backup=numbered`. An existing directory is rejected, because running services
 * would keep using the renamed one.
 */
function inPlace(path: string, { directory, copy }: { directory: string; copy: Copy }): Destination {
  // Preserve owners and modes, so that services can read the file as before and a secret stays private.
  const extraction = { ...copy, directory, keepsOwners: Deno.uid() === 0, keepsModes: true };
  const findPresent = async (isDirectory: boolean) => {
    const present = await local(Deno.lstat(path).catch(ignoreMissing));
    if (present !== undefined && (isDirectory || present.isDirectory)) throw taken(path);
    return present;
  };
  let keptAs: string | undefined;
  return {
    name: lastPart(path),
    needsDirectory: false,
    async write(archive, { isFolder }) {
      await findPresent(isFolder);
      await withExtracted(archive, extraction, async (draft) => {
        if (await findPresent(isFolder)) keptAs = await local(linkNumbered(path));
        await local(Deno.rename(`${draft}/${lastPart(path)}`, path));
      });
    },
    report: () => [`Restored ${path}.${keptAs ? ` The file that it replaced is kept as ${keptAs}` : ""}`],
  };
}

/** Hard-links a file to the first free name of the form `PATH.~N~`, and returns that name. */
async function linkNumbered(path: string): Promise<string> {
  for (let number = 1;; number++) {
    const name = `${path}.~${number}~`;
    try {
      await Deno.link(path, name);
      return name;
    } catch (error) {
      if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
    }
  }
}

/**
 * Returns a destination in a running workload, where files keep their owners. `name` is the source's file
 * name.
 */
async function inWorkload(
  { id, path: target }: CopyEndpoint,
  { name, copy: { api, signal } }: { name: string; copy: Copy },
): Promise<Destination> {
  const files = api.client(FileService);
  const call = { signal, timeoutMs: 0 };
  const typeOf = async (path: string) => (await files.stat({ id, path }, call)).type;
  const isInto = await typeOf(target) === "directory";
  const path = posix.resolve(target, isInto ? name : ".");
  const directory = posix.dirname(path);
  if (await typeOf(path) !== "") throw taken(`${id}:${path}`);
  if (await typeOf(directory) !== "directory") throw new LocalError(`there is no directory "${directory}"`);
  return {
    name: lastPart(path),
    needsDirectory: !isInto && target.endsWith("/"),
    async write(archive) {
      let readError: unknown;
      async function* chunks() {
        try {
          for await (const { data } of archive) yield data as Uint8Array<ArrayBuffer>;
        } catch (error) {
          throw readError = error;
        }
      }
      await files.write(messages({ id, path: directory }, chunks()), call).catch((cause) => {
        const shown = printable(`${id}:${path}`);
        const { message } = apiError(`Cannot write "${shown}"`, api, readError ?? cause);
        const advice = `if "${shown}" exists now, it is incomplete`;
        throw new CommandError(`${message}; ${advice}`, exitCode.failed, { cause });
      });
    },
  };
}

function taken(path: string): LocalError {
  return new LocalError(
    `"${path}" exists, and a copy from a backup does not overwrite it; give a new name as the target`,
  );
}

/** Resolves `SERVICE:/PATH`, `VOLUME:/PATH`, or a host path in a managed directory. Throws {@linkcode CommandError}. */
async function findSource(
  text: string,
  { action, options, io }: { action: string; options: ClientOptions & BackupChoice; io: Io },
): Promise<Source> {
  const choice = { atMs: BigInt(options.at ?? 0), offsite: options.offsite };
  const place = parsePlace(text);
  if (place !== undefined) {
    const [source] = await resolveNames([place.id], { options, io, isReadOnly: true });
    return { request: { source, path: place.path, ...choice }, name: lastPart(place.path), directories: {} };
  }
  const { volume, directory, rest } = await findManagedPath(text, { action, options, io });
  const hostPath = posix.resolve(directory, rest);
  return {
    request: { source: volume, path: `/${rest}`, ...choice },
    name: lastPart(hostPath),
    hostPath,
    directories: { [volume]: directory },
  };
}

/** Rewrites an agent's error to show a managed directory's path instead of its volume name. */
function withPaths(error: CommandError, { directories }: Source): CommandError {
  return new CommandError(withDirectoryPaths(error.message, directories), error.code, { cause: error.cause });
}

function backupLine({ atMs, node }: SelectedBackup): string {
  const backup = node === "" ? "the offsite backup" : `the backup on ${node}`;
  return formatLines([`as of ${formatTime(atMs)}, from ${backup}`]);
}

function fileLine({ name, type, sizeBytes, modifiedAtMs }: BackupFile): string {
  const size = type === "file" ? formatBytes(Number(sizeBytes)) : "-";
  return `${formatTime(modifiedAtMs)}  ${size.padStart(10)}  ${name}${MARKS[type] ?? ""}`;
}

function fileJson(
  { name, type, sizeBytes, mode, uid, gid, modifiedAtMs }: BackupFile,
  { volume, atMs }: SelectedBackup,
) {
  const times = { modifiedAt: formatTime(modifiedAtMs), backupAt: formatTime(atMs) };
  return { name, type, sizeBytes: Number(sizeBytes), mode, uid, gid, volume, ...times };
}
