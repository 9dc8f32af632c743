import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { BackupService } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { exitCode, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { writeArchive } from "../../output/archive.ts";
import { formatLines, formatTime, printable } from "../../output/mod.ts";
import { BACKING_UP, showProgress } from "../../client/operations.ts";
import { isOfManagedDirectory } from "../../../runtime/volumes/generated_names.ts";
import { importVolume } from "./import.ts";
import { findVolume } from "./paths.ts";

/**
 * Runs `hypercore volume remove NAME…`. With `--backups`, deletes only the backups. Prints a line per volume,
 * and continues after a failure.
 */
export async function volumeRemove(
  given: readonly string[],
  options: ClientOptions & { node?: string; lost?: true; backups?: true; json?: true },
  io: Io,
): Promise<number> {
  const { node, lost, backups } = options;
  const verb = backups ? "delete the backups of" : "remove";
  const names = new Set<string>();
  for (const each of given) {
    const isPath = !backups && /^[./]/.test(each);
    if (isPath && await (await import("./release_path.ts")).releaseDeadPath(each, { options, io })) {
      await io.err(
        `${
          printable(each, Infinity)
        } was a leftover of a managed directory, and is now released; no volume was removed\n`,
      );
    } else names.add(await findVolume(each, { options, io }));
  }
  const api = connectApi(options, io);
  let code: number = exitCode.ok;
  for (const name of names) {
    const note = backups ? undefined : await oldDirectoryNote(name, api);
    const removal = backups
      ? api.client(BackupService).removeAll({ volume: name }, { timeoutMs: 0 })
      : api.client(VolumeService).remove({ name, node, lost }, { timeoutMs: 0 });
    try {
      await removal;
    } catch (error) {
      const { message } = apiError(`Cannot ${verb} volume "${printable(name)}"`, api, error);
      await io.err(`hypercore: ${message}\n`);
      code = exitCode.failed;
      continue;
    }
    await io.out(options.json ? `${JSON.stringify({ name })}\n` : `${name}\n`);
    await printDone(`Deleted the ${backups ? "backups of the " : ""}volume "${name}".`, io, options);
    if (note !== undefined) await io.err(formatLines([note]));
  }
  return code;
}

/**
 * Returns a note that the directory from before the conversion to a volume still exists after the volume is
 * removed. Returns undefined if there is no such directory.
 */
async function oldDirectoryNote(volume: string, api: Api): Promise<string | undefined> {
  if (!isOfManagedDirectory(volume)) return undefined;
  const [application] = volume.split(".");
  // Ignore errors here. The removal itself reports a failing agent or a missing permission.
  const { home } = await api.client(AppService).getFolders({ application }).catch(() => ({
    home: undefined,
  }));
  const { path, original } = home?.folders.find(({ folder }) => folder!.volume === volume)?.folder ?? {};
  if (!original) return undefined;
  return `note: the old directory of ${path} stays at ${original} on ${home!.node}. ` +
    `"${commandLine`hypercore remove --purge ${application}`}" deletes it, together with all other data of "${application}"`;
}

/** Runs `hypercore volume acknowledge NAME`. */
export async function volumeAcknowledge(
  given: string,
  options: ClientOptions & { json?: true },
  io: Io,
): Promise<void> {
  const name = await findVolume(given, { options, io });
  const api = connectApi(options, io);
  await api.client(VolumeService).acknowledge({ name })
    .catch(api.failure(`Cannot acknowledge the notice about volume "${printable(name)}"`));
  await io.out(options.json ? `${JSON.stringify({ name })}\n` : `${name}\n`);
  await printDone(`Dismissed the notice about the volume "${name}".`, io, options);
}

/** Runs `hypercore volume backup NAME`. */
export async function volumeBackup(
  given: string,
  options: ClientOptions & { node?: string; json?: true },
  io: Io,
): Promise<void> {
  const volume = await findVolume(given, { options, io });
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  await using _progress = showProgress(api, { io, kinds: BACKING_UP });
  const { atMs, nodes, warnings } = await api.client(BackupService).create(
    { volume, node: options.node },
    interrupt.callOptions,
  )
    .catch(api.failure(`Cannot back up volume "${printable(volume)}"`, interrupt));
  const at = formatTime(atMs);
  await io.out(
    options.json ? `${JSON.stringify({ volume, at, nodes })}\n` : `${at} on ${nodes.join(", ")}\n`,
  );
  await io.err(formatLines(warnings.map((text) => `warning: ${text}`)));
  await printDone(`Backed up the volume "${volume}".`, io, options);
}

/** Runs `hypercore volume restore NAME`. Prints the name of the new volume. */
export async function volumeRestore(
  given: string,
  options: ClientOptions & { at?: number; as?: string; node?: string; json?: true },
  io: Io,
): Promise<void> {
  const volume = await findVolume(given, { options, io });
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  await using _progress = showProgress(api, { io, kinds: ["restore"] });
  const request = { volume, atMs: BigInt(options.at ?? 0), newName: options.as, node: options.node };
  const restored = await api.client(BackupService).restore(request, interrupt.callOptions)
    .catch(api.failure(`Cannot restore volume "${printable(volume)}"`, interrupt));
  const { volume: name, node } = restored;
  const at = formatTime(restored.atMs);
  await io.out(options.json ? `${JSON.stringify({ name, node, at })}\n` : `${name}\n`);
  await printDone(`Restored the backup of ${at} as the volume "${name}" on ${node}.`, io, options);
}

/** Runs `hypercore volume export NAME > FILE`. Writes the volume's files to standard output, as a tar archive. */
export async function volumeExport(
  given: string,
  options: ClientOptions & { node?: string },
  io: Io,
): Promise<void> {
  const name = await findVolume(given, { options, io });
  if (io.stdoutIsTerminal) {
    throw new UsageError("cannot write an archive to a terminal: redirect standard output to a file");
  }
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  await using _progress = showProgress(api, { io, volume: name, kinds: ["export"] });
  const request = { name, node: options.node };
  try {
    await writeArchive(api.client(VolumeService).export(request, interrupt.callOptions), io);
  } catch (error) {
    const action = `Cannot export volume "${name}"`;
    throw interrupt.error(action, () => apiError(action, api, error));
  }
}

/** Runs `hypercore volume import NAME < FILE`. Creates a volume with the files of the tar archive on standard input. */
export async function volumeImport(
  name: string,
  options: ClientOptions & { node?: string; json?: true },
  io: Io,
): Promise<void> {
  if (io.stdinIsTerminal) throw new UsageError("which archive? Give one on standard input");
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  await using _progress = showProgress(api, { io, volume: name });
  const { node: wanted } = options;
  const node = await importVolume({ name, node: wanted, archive: io.stdin() }, { api, interrupt });
  await io.out(options.json ? `${JSON.stringify({ name, node })}\n` : `${name}  ${node}\n`);
  await printDone(`Imported the archive as the volume "${name}" on ${node}.`, io, options);
}
