import { dirname } from "node:path";
import { runCommand } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { syncDirectory, syncTree } from "../lib/files.ts";
import { findLayeredDirectory, type LayerAccess } from "../oci/layered_fs.ts";

const COPY_TIMEOUT_MS = 10 * 60_000;
/**
 * Shell script that mounts the layers $2, relative to the directory $1, at $3, and copies their files to $4, with owners, modes and
 * attributes. It runs in a mount namespace of its own, so the mount ends with the script.
 *
 * mount(8) of util-linux 2.39 and later must use mount(2), because fsconfig(2) limits each option to 255 bytes.
 */
const COPY =
  'cd -- "$1" && LIBMOUNT_FORCE_MOUNT2=always mount -t overlay -o "ro,lowerdir=$2" overlay "$3" && ' +
  'cp -aT -- "$3" "$4"';

/** Options of {@linkcode fillVolume}. */
export interface FillOptions {
  /** Directories of the image's layers, topmost first. */
  layers: readonly string[];
  /** Path of the directory in the image. */
  source: string;
  layerFiles: LayerAccess;
  signal?: AbortSignal;
}

/**
 * Creates the data directory `path` of a volume atomically and durably. It contains a copy of the image's directory `source`, or is empty if
 * the image has no such directory.
 */
export async function fillVolume(path: string, options: FillOptions): Promise<void> {
  const { layers, source, layerFiles, signal } = options;
  const [draft, image, links] = [`${path}.new`, `${path}.image`, `${path}.layers`];
  await removeAll([draft, image, links]);
  const found = await findLayeredDirectory(layers, source, layerFiles);
  if (found === undefined) await Deno.mkdir(draft, { mode: 0o755 });
  else {
    await Deno.mkdir(image);
    await Deno.mkdir(links);
    // The kernel limits the length of mount options, so the layers get short names. A read-only overlay needs at least two layers, so an
    // empty one is added.
    for (const [index, directory] of [...found, image].entries()) {
      await Deno.symlink(directory, `${links}/${index}`);
    }
    const names = Array.from({ length: found.length + 1 }, (_, index) => index).join(":");
    const args = ["--mount", "sh", "-c", COPY, "sh", links, names, image, draft];
    const { code, stderr } = await runCommand({
      program: "unshare",
      args,
      timeoutMs: COPY_TIMEOUT_MS,
      signal,
    });
    if (code !== 0) {
      throw new RuntimeError("failed", `Cannot copy "${source}" of the image to a volume: ${stderr.trim()}`);
    }
    await syncTree(draft, signal);
  }
  await Deno.rename(draft, path);
  await syncDirectory(dirname(path));
  await removeAll([image, links]);
}

async function removeAll(paths: readonly string[]): Promise<void> {
  for (const path of paths) {
    try {
      await Deno.remove(path, { recursive: true });
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    }
  }
}
