/** Lists and copies single files of a backup. */

import { posix } from "node:path";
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
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { writeArchive } from "../../output/archive.ts";
import { formatBytes, formatLines, formatTime, printable } from "../../output/mod.ts";
import { type CopyEndpoint, parsePlace } from "../../parse/place.ts";
import { resolveNames } from "../project.ts";
import {
  type Copy,
  type CopyOptions,
  lastPart,
  local,
  LocalError,
  localTarget,
  messages,
  withExtracted,
} from "./cp.ts";

/** What follows the name of a file that is not a regular one, as with `ls -F`. */
const MARKS: Readonly<Record<string, string>> = { dir: "/", symlink: "@", fifo: "|" };

/** The flags that select a backup. */
export interface BackupChoice {
  /** The newest backup up to this time, milliseconds since the epoch; zero or absent for the newest of all. */
  at?: number;
  offsite?: true;
}

/** Runs `hypercore backups SOURCE:/PATH`. Prints the entries of a folder as they arrive, or one file. */
export async function listBackupFiles(
  from: CopyEndpoint,
  options: ClientOptions & BackupChoice & { json?: true },
  io: Io,
): Promise<number> {
  const request = await requestFor(from, options, io);
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  let selected: SelectedBackup | undefined;
  try {
    for await (
      const { backup, files } of api.client(BackupFileService).list(request, interrupt.callOptions)
    ) {
      selected = backup!;
      const lines = options.json
        ? files.map((file) => `${JSON.stringify(fileJson(file, backup!))}\n`).join("")
        : formatLines(files.map(fileLine));
      await io.out(lines);
    }
  } catch (error) {
    const action = `Cannot list "${printable(`${from.id}:${from.path}`)}"`;
    throw interrupt.error(action, () => apiError(action, api, error));
  }
  if (!options.json) await io.err(backupLine(selected!));
  return exitCode.ok;
}

/**
 * Runs `hypercore cp --at TIME SOURCE:/PATH TARGET`. The target is a local path, `-` for a tar archive, or a path in a workload. Unlike
 * other copies it replaces nothing, because what exists is probably newer, and may be in no backup.
 */
export async function copyFromBackup(
  { source, target }: { source: string; target: string },
  options: CopyOptions & BackupChoice,
  io: Io,
): Promise<number> {
  const [from, to] = [parsePlace(source), parsePlace(target)];
  if (from === undefined) {
    throw new UsageError(
      "--at and --offsite need a source in a service or volume, such as web:/data/file or VOLUME:/file",
    );
  }
  const request = await requestFor(from, options, io);
  const api = connectApi(options, io);
  if (to !== undefined) [to.id] = await resolveNames([to.id], { options, io });
  using interrupt = untilInterrupted(io);
  const ended = new AbortController();
  const signal = AbortSignal.any([interrupt.signal, ended.signal]);
  const copy = { api, io, keepsOwners: options.archive === true, signal };
  const action = `Cannot copy "${printable(source)}" to "${printable(target)}"`;
  try {
    const name = lastPart(from.path);
    const destination = to !== undefined
      ? await inWorkload(to, { name, copy })
      : target === "-"
      ? standardOutput(name, io)
      : await onThisMachine(target, { name, copy });
    const responses = api.client(BackupFileService)
      .read({ ...request, name: destination.name }, { signal, timeoutMs: 0 })[Symbol.asyncIterator]();
    const { backup, isFolder }: ReadBackupFilesResponse = (await responses.next()).value;
    if (destination.needsFolder && !isFolder) throw new LocalError(`there is no directory "${target}"`);
    {
      await using _progress = showProgress(api, { io, volume: backup!.volume, kinds: ["backup-read"] });
      await destination.write({ [Symbol.asyncIterator]: () => responses });
    }
    await io.err(backupLine(backup!));
    return exitCode.ok;
  } catch (error) {
    if (error instanceof LocalError) {
      throw new CommandError(`${action}: ${error.message}`, exitCode.failed, { cause: error });
    }
    throw interrupt.error(action, () => apiError(action, api, error));
  } finally {
    ended.abort();
  }
}

/** Where the archive of a file or folder goes. */
interface Destination {
  /** Name that the file or folder must have in the archive. */
  name: string;
  /** Whether the target is a new path that ends with a slash. */
  needsFolder: boolean;
  write(archive: AsyncIterable<{ data: Uint8Array }>): Promise<void>;
}

function standardOutput(name: string, io: Io): Destination {
  if (io.stdoutIsTerminal) {
    throw new UsageError("cannot write an archive to a terminal: redirect standard output to a file");
  }
  return { name, needsFolder: false, write: (archive) => writeArchive(archive, io) };
}

/** Returns a local destination, which appears only once it is complete. `name` is that of the source. */
async function onThisMachine(
  target: string,
  { name, copy }: { name: string; copy: Copy },
): Promise<Destination> {
  const { type, directory, path: given } = await local(localTarget(target));
  const path = type === "directory" ? `${given.replace(/\/+$/, "")}/${name}` : given;
  const requireFree = async () => {
    if (await local(Deno.lstat(path).catch(ignoreMissing))) throw taken(path);
  };
  await requireFree();
  return {
    name: lastPart(path),
    needsFolder: type === "nothing" && target.endsWith("/"),
    write: (archive) =>
      withExtracted(archive, { ...copy, directory }, async (draft) => {
        await requireFree();
        await local(Deno.rename(`${draft}/${lastPart(path)}`, path));
      }),
  };
}

/** Returns a destination in a running workload, where files keep their owners. `name` is that of the source. */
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
    needsFolder: !isInto && target.endsWith("/"),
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
    `"${path}" exists, and a copy from a backup replaces nothing; give a new name as the target`,
  );
}

async function requestFor({ id, path }: CopyEndpoint, options: ClientOptions & BackupChoice, io: Io) {
  const [source] = await resolveNames([id], { options, io, isReadOnly: true });
  return { source, path, atMs: BigInt(options.at ?? 0), offsite: options.offsite };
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
