import { Buffer } from "node:buffer";
import { existsSync } from "node:fs";
import { dirname, isAbsolute, join, resolve } from "node:path";
import { RootAccess } from "../../../../agent/node/root_access.ts";
import { FileService } from "../../../../proto/gen/hypercore/v1/files_pb.ts";
import type { ProjectFile } from "../../../../proto/gen/hypercore/v1/project_pb.ts";
import { ignoreMissing } from "../../../../runtime/lib/files.ts";
import { type Api, apiError } from "../../../client/mod.ts";
import { fileProblem } from "../../../compose/local_files.ts";
import { openPath, resolvePath } from "../../../../runtime/trees/resolved_paths.ts";
import { CommandError } from "../../../exit.ts";
import { lastPart, merge, withExtracted } from "../../../file_transfer/local_target.ts";
import type { Interrupt } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import { printable } from "../../../output/mod.ts";

/** Subdirectory of a checkout that holds the files from outside the project, under their absolute paths. */
const OUTSIDE = ".outside";
const WRITES_COPY = "to get a copy, run this command without a directory";

/** One run of `hypercore checkout`. */
export interface Checkout {
  application: string;
  /** Absolute path of the directory to check out to. */
  folder: string;
  /** Prefix of error messages. */
  action: string;
  interrupt: Interrupt;
  options: ClientOptions;
  api: Api;
  io: Io;
}

/**
 * Writes a project's stored files to a new directory, and returns descriptions of the files that are still
 * missing. The paths and contents are untrusted, because any token that may deploy the application can choose
 * them, so nothing is written outside the directory. Throws {@linkcode CommandError}.
 */
export async function writeStoredFiles(files: readonly ProjectFile[], checkout: Checkout): Promise<string[]> {
  const { application, folder, action, interrupt, options } = checkout;
  const missing: string[] = [];
  const writeAll = async (folder: string) => {
    for (const file of files) missing.push(...await write(file, { ...checkout, folder }));
  };
  // If this machine is a node, its workloads may have a parent of the new directory mounted, and could tamper
  // with the path. Create the directory safely then, even if the command calls a remote agent.
  const isNode = Deno.uid() === 0 && existsSync(options.dataDir);
  try {
    if (isNode) await new RootAccess(options.dataDir, application).createDirectory(folder, writeAll);
    else await createDirectory(folder, writeAll);
  } catch (error) {
    const reason = error instanceof Deno.errors.AlreadyExists
      ? "it already exists; choose a new directory"
      : fileProblem(error);
    throw interrupt.error(
      action,
      () => new CommandError(`${action} to "${printable(folder)}": ${printable(reason)}`),
    );
  }
  return missing;
}

/**
 * Compares an existing directory with the files that the latest deployment read. Returns descriptions of the
 * files that are missing or differ.
 */
export function compareStoredFiles(files: readonly ProjectFile[], directory: string): string[] {
  return files.filter(({ service }) => service === "").flatMap(({ path, data = new Uint8Array() }) => {
    const local = resolve(directory, path);
    if (!existsSync(local)) return `${path}; ${WRITES_COPY}`;
    using file = openPath(resolvePath(local));
    const isSame = file.stat.isFile && file.stat.size === data.length &&
      Buffer.compare(file.read(data.length), data) === 0;
    return isSame ? [] : `the deployed version of ${path}; ${WRITES_COPY}`;
  });
}

/** Creates a directory that only this user can access, and removes it again if `fill` fails. */
async function createDirectory(directory: string, fill: (directory: string) => Promise<void>): Promise<void> {
  await Deno.mkdir(directory, { mode: 0o700 });
  try {
    await fill(directory);
  } catch (error) {
    await Deno.remove(directory, { recursive: true });
    throw error;
  }
}

/**
 * Writes one of the project's stored files or directories into the checkout directory. Returns a description
 * of each item that could not be written to its original path.
 */
async function write(file: ProjectFile, checkout: Checkout): Promise<string[]> {
  const { path, data, service, uid, gid } = file;
  const { application, folder, api, interrupt: { signal } } = checkout;
  const local = isAbsolute(path) ? OUTSIDE + path : path;
  const target = join(folder, local);
  if (local.split("/").includes("..")) throw new Error(`its path "${path}" is outside the project directory`);
  await makeParents(local, folder);
  const missing = isAbsolute(path)
    ? [`${path}, which is outside the project directory; a copy is at ${local}`]
    : [];
  if (data === undefined) {
    const request = { id: `${application}/${service}`, path: file.target };
    try {
      const archive = api.client(FileService).read(request, { signal, timeoutMs: 0 });
      await unpack(archive, { ...checkout, name: lastPart(file.target), target });
    } catch (error) {
      signal.throwIfAborted();
      return [
        `${path} (${apiError(`Cannot read it in ${service}`, api, error).message})`,
      ];
    }
  } else if (file.isDirectory) {
    await Deno.mkdir(target, { recursive: true });
    await unpack(ReadableStream.from([{ data }]), { ...checkout, name: ".", target });
  } else {
    const draft = await Deno.makeTempFile({ dir: folder });
    await Deno.writeFile(draft, data);
    await Deno.chmod(draft, file.mode & 0o777);
    if (uid !== undefined) {
      await Deno.chown(draft, uid, gid).catch(() => missing.push(`the owner ${uid}:${gid} of ${path}`));
    }
    await merge(draft, target);
  }
  return missing;
}

/**
 * Creates the parent directories of a relative path inside the checkout. Throws if a parent is a file or a
 * symbolic link, which an earlier archive may have created.
 */
async function makeParents(path: string, directory: string): Promise<void> {
  for (const name of dirname(path).split("/")) {
    directory = join(directory, name);
    const found = await Deno.lstat(directory).catch(ignoreMissing);
    if (found === undefined) await Deno.mkdir(directory);
    else if (!found.isDirectory) {
      throw new Error(`its path "${path}" passes through a symbolic link or a file`);
    }
  }
}

/** Extracts the entry `name` of an archive to `target`, and clears setuid and setgid bits. */
function unpack(
  archive: AsyncIterable<{ data: Uint8Array }>,
  { name, target, folder, interrupt: { signal } }: Checkout & { name: string; target: string },
): Promise<void> {
  const options = {
    directory: folder,
    keepsOwners: Deno.uid() === 0,
    keepsModes: true,
    dropsSetId: true,
    signal,
  };
  return withExtracted(archive, options, (draft) => merge(join(draft, name), target));
}
