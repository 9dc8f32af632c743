import { basename, dirname } from "node:path";
import { FileService } from "../../../proto/gen/hypercore/v1/files_pb.ts";
import { CHUNK_BYTES } from "../../../runtime/lib/chunks.ts";
import { openPath } from "../../../runtime/trees/resolved_paths.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { expandNames } from "../../client/names.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import {
  lastPart,
  local,
  LocalError,
  localTarget,
  placeFiles,
  withExtracted,
} from "../../file_transfer/local_target.ts";
import { pack } from "../../file_transfer/pack.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { writeArchive } from "../../output/archive.ts";
import { printable } from "../../output/mod.ts";
import { type CopyEndpoint, parsePlace } from "../../parse/place.ts";
import { resolveNames } from "../../current_project/mod.ts";

export interface CopyOptions extends ClientOptions {
  /** Whether to keep the owners and permissions of files. */
  archive?: true;
}

/** Parameters of a transfer by `hypercore cp`. */
export interface Copy {
  api: Api;
  io: Io;
  keepsOwners: boolean;
  signal: AbortSignal;
}

/**
 * Runs `hypercore cp SOURCE TARGET`. Copies files between a workload (`ID:/path`) and this machine. The local side is a path, or
 * `-` for a tar archive on standard input or output.
 */
export async function cp(source: string, target: string, options: CopyOptions, io: Io): Promise<number> {
  const [from, to] = [parsePlace(source), parsePlace(target)];
  if ((from === undefined) === (to === undefined)) {
    throw new UsageError("either the source or the target must be in a workload, such as web:/etc/hosts");
  }
  const place = (from ?? to)!;
  [place.id] = await resolveNames([place.id], { options, io });
  using interrupt = untilInterrupted(io);
  const { signal } = interrupt;
  const copy = { api: connectApi(options, io), io, keepsOwners: options.archive === true, signal };
  try {
    if (from !== undefined) await download(from, target, copy);
    else {
      const ids = await receiversOf(place.id, copy);
      if (source === "-" && ids.length > 1) {
        throw new LocalError(`standard input can go to one replica only, such as ${place.id}.1`);
      }
      for (const id of ids) await upload(source, { ...place, id }, copy);
    }
    if (source !== "-" && target !== "-") await printDone(`Copied ${source} to ${target}.`, io);
    return exitCode.ok;
  } catch (error) {
    if (signal.aborted) return exitCode.interrupted;
    const action = `Cannot copy "${printable(source)}" to "${printable(target)}"`;
    if (error instanceof LocalError) {
      throw new CommandError(`${action}: ${error.message}`, exitCode.failed, { cause: error });
    }
    throw apiError(action, copy.api, error);
  }
}

/** Returns the workloads to copy to. As in Compose, a service name means all its replicas. */
async function receiversOf(name: string, { api, signal }: Copy): Promise<string[]> {
  const { workloads = [] } = name.includes("/") ? await expandNames(api, [name], signal) : {};
  return workloads.length > 1 ? workloads.map(({ id }) => id) : [name];
}

async function download(
  { id, path }: CopyEndpoint,
  target: string,
  { api, io, keepsOwners, signal }: Copy,
): Promise<void> {
  // Use a generator, so that the call to the agent begins only when the archive is first read.
  async function* archive() {
    yield* api.client(FileService).read({ id, path }, { signal, timeoutMs: 0 });
  }
  if (target === "-") return await writeArchive(archive(), io);
  const place = await local(localTarget(target));
  await withExtracted(archive(), { directory: place.directory, keepsOwners, signal }, async (draft) => {
    const name = lastPart(path);
    const isFile = name !== "." && !(await local(Deno.lstat(`${draft}/${name}`))).isDirectory;
    if (isFile && place.type === "nothing" && target.endsWith("/")) {
      throw new LocalError(`there is no directory "${target}"`);
    }
    await local(placeFiles(draft, name, place));
  });
}

async function upload(
  source: string,
  { id, path }: CopyEndpoint,
  { api, io, keepsOwners, signal }: Copy,
): Promise<void> {
  const write = (directory: string, archive: AsyncIterable<Uint8Array<ArrayBuffer>>) =>
    api.client(FileService).write(messages({ id, path: directory }, archive), { signal, timeoutMs: 0 });
  if (source === "-") {
    await write(path, io.stdin() as ReadableStream<Uint8Array<ArrayBuffer>>);
    return;
  }
  // A symbolic link is copied as a link, unless the path ends with a slash.
  const { isDirectory } = await local(source.endsWith("/") ? Deno.stat(source) : Deno.lstat(source));
  const { type } = await api.client(FileService).stat({ id, path }, { signal, timeoutMs: 0 });
  if (type === "file" && isDirectory) throw new LocalError("the target is a file");
  if (type === "" && !isDirectory && path.endsWith("/")) {
    throw new LocalError(`there is no directory "${path}"`);
  }
  const [, parent, last] = /^(.*\/)([^/]+)\/*$/s.exec(path) ?? ["", "/", "."];
  const [directory, name] = type === "directory" ? [path, lastPart(source)] : [parent, last];
  using opened = openPath({ realPath: await local(Deno.realPath(isDirectory ? source : dirname(source))) });
  const entry = isDirectory ? "." : basename(source);
  await write(directory, pack(opened, { entry, name, keepsOwners, signal }));
}

/** Yields the request messages of an upload: first the target, then the archive in chunks. */
export async function* messages(start: CopyEndpoint, archive: AsyncIterable<Uint8Array<ArrayBuffer>>) {
  yield { request: { case: "start" as const, value: start } };
  for await (const data of archive) {
    for (let at = 0; at < data.length; at += CHUNK_BYTES) {
      yield { request: { case: "data" as const, value: data.subarray(at, at + CHUNK_BYTES) } };
    }
  }
}
