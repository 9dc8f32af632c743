/** Puts files that are copied from a workload or a backup into their place on this machine. */

import { ignoreMissing } from "../../runtime/lib/files.ts";
import { fileProblem } from "../compose/local_files.ts";
import { extract, type ExtractOptions } from "./extract.ts";

/** Failure of a local file operation, in contrast to an error of the agent. */
export class LocalError extends Error {}

/** Extracts an archive into a temporary directory in `directory`, lets `use` take files from there, and removes the rest. */
export async function withExtracted(
  archive: AsyncIterable<{ data: Uint8Array }>,
  { directory, ...options }: ExtractOptions & { directory: string },
  use: (draft: string) => Promise<void>,
): Promise<void> {
  const draft = await local(Deno.makeTempDir({ dir: directory, prefix: ".hypercore-cp-" }));
  try {
    await extract(dataOf(archive), draft, options).finally(() =>
      Deno.uid() === 0 ? undefined : local(makeWritable(draft))
    );
    await use(draft);
  } finally {
    await Deno.remove(draft, { recursive: true }).catch(() => {}); // This fails harmlessly if the temporary directory itself was renamed to the target.
  }
}

async function* dataOf(messages: AsyncIterable<{ data: Uint8Array }>): AsyncGenerator<Uint8Array> {
  for await (const { data } of messages) yield data;
}

/**
 * Returns the last component of a path. For paths without a name, such as `/` and `..`, returns ".", which selects the directory's
 * content.
 */
export function lastPart(path: string): string {
  const name = path.split("/").filter((part) => part !== "").at(-1);
  return name === undefined || name === ".." ? "." : name;
}

/** Awaits an operation on local files. Throws an Error with only the reason. */
export async function local<T>(work: Promise<T>): Promise<T> {
  try {
    return await work;
  } catch (error) {
    throw new LocalError(fileProblem(error), { cause: error });
  }
}

/** Local target of copied files, by the rules of `docker cp`. */
interface LocalTarget {
  /**
   * The local path to copy to. If the given path is a symbolic link to a file, this is the path of that file.
   */
  path: string;
  /** Type of the existing file at `path`. */
  type: "directory" | "file" | "nothing";
  /**
   * Parent of the temporary directory for extracted files. On the target's file system, so that the files can be renamed into
   * place.
   */
  directory: string;
}

/**
 * Returns the target for files that are copied to a local path. Throws an Error if the parent directory does not exist, or if the
 * target is a special file: a copied file would replace a device such as `/dev/null`.
 */
export async function localTarget(given: string): Promise<LocalTarget> {
  const type = await typeOf(given);
  if (type === "directory") return { path: given, type, directory: given };
  const path = type === "file" ? await Deno.realPath(given) : given;
  const directory = /^(.*\/)?[^/]+\/*$/s.exec(path)?.[1] ?? ".";
  if (await typeOf(directory) !== "directory") throw new Error(`there is no directory "${directory}"`);
  return { path: path.replace(/\/+$/, ""), type, directory };
}

/**
 * Gives the current user write access to an extracted directory and its subdirectories. Only root can move or remove files in
 * read-only directories, such as `/usr/lib` of many images.
 */
export async function makeWritable(directory: string): Promise<void> {
  const mode = (await Deno.lstat(directory)).mode! & 0o777;
  if ((mode & 0o700) !== 0o700) await Deno.chmod(directory, mode | 0o700);
  for await (const { name, isDirectory } of Deno.readDir(directory)) {
    if (isDirectory) await makeWritable(`${directory}/${name}`);
  }
}

/**
 * Moves extracted files from the temporary directory `draft` to their target. `name` is the copied file or directory in `draft`, or
 * "." for all its content.
 *
 * Merges directories that already exist at the target, but does not follow symbolic links in them. Throws an Error with the reason.
 */
export async function placeFiles(draft: string, name: string, { path, type }: LocalTarget): Promise<void> {
  const source = name === "." ? draft : `${draft}/${name}`;
  const { isDirectory } = await Deno.lstat(source);
  if (type === "directory") {
    return await (name === "." ? mergeAll(draft, path) : merge(source, `${path}/${name}`));
  }
  if (type === "file" && isDirectory) throw new Error(`"${path}" is a file`);
  await Deno.rename(source, path);
}

/** Moves a file or directory to `target`, and merges directories. Follows no link at or below `target`. */
export async function merge(source: string, target: string): Promise<void> {
  const { isDirectory } = await Deno.lstat(source);
  const present = await Deno.lstat(target).catch(ignoreMissing);
  if (present !== undefined && !present.isSymlink && present.isDirectory !== isDirectory) {
    throw new Error(`"${target}" is ${present.isDirectory ? "a directory" : "a file"}`);
  }
  if (present === undefined || !isDirectory) return await Deno.rename(source, target);
  if (present.isSymlink) throw new Error(`"${target}" is a symbolic link`);
  await mergeAll(source, target);
}

async function mergeAll(source: string, target: string): Promise<void> {
  for await (const { name } of Deno.readDir(source)) await merge(`${source}/${name}`, `${target}/${name}`);
}

async function typeOf(path: string): Promise<LocalTarget["type"]> {
  const found = await Deno.stat(path).catch(ignoreMissing);
  if (found === undefined) return "nothing";
  if (found.isDirectory) return "directory";
  if (found.isFile) return "file";
  throw new Error(`"${path}" is not a regular file`);
}
