import { statSync } from "node:fs";
import { dirname } from "node:path";
import { sha256Hex } from "../lib/digests.ts";
import { directories, makeDirectory, removeAll, writeAtomically } from "../lib/files.ts";
import { JsonFile } from "../lib/json_file.ts";
import { buildInitramfs, GUEST_TEXTS } from "./initramfs.ts";
import { type FindProgram, readKernel } from "./kernel.ts";
import { writeModulesDisk } from "./modules_disk.ts";

/** Host paths of the files from which guests boot. */
export interface BootFiles {
  kernel: string;
  initramfs: string;
  /** Disk image with all modules of the guest kernel. Only privileged guests get it. */
  modules?: string;
  /** Release of the kernel, as in `uname -r`. */
  release: string;
}

/** Describes what a directory of boot files was built from. The manifest is written after the boot files. */
interface Manifest {
  release: string;
  /**
   * Paths of the host files from which the virtual machines' boot files were built. The first path is the
   * kernel.
   */
  sources: string[];
  fingerprint: string;
  /**
   * Whether the disk image of modules has been built for these boot files. It is built when the first
   * privileged guest starts.
   */
  hasModules?: boolean;
}

/**
 * Returns the boot files for the kernel at the path `source`, in a directory below `dir`. Builds them if they
 * are missing, or if one of their sources has changed, for example through a package update. Running guests
 * keep their files. Throws `precondition`.
 */
export async function ensureBootFiles(
  source: string,
  { dir, find, isPrivileged }: { dir: string; find: FindProgram; isPrivileged?: boolean },
): Promise<BootFiles> {
  const own = `${dir}/${hash(source)}`;
  const known = await manifestIn(own).read();
  const isCurrent = known !== undefined && known.fingerprint === fingerprint(known.sources);
  const manifest = isCurrent ? known : await build(source, { own, find });
  const { release } = manifest;
  const files = { kernel: `${own}/kernel`, initramfs: `${own}/initramfs`, release };
  if (!isPrivileged) return files;
  const modules = `${own}/modules`;
  if (!manifest.hasModules) {
    await writeModulesDisk(modules, { source, release, find });
    await manifestIn(own).write({ ...manifest, hasModules: true });
  }
  return { ...files, modules };
}

/** Writes the kernel and the initramfs to the directory `own`. */
async function build(source: string, { own, find }: { own: string; find: FindProgram }): Promise<Manifest> {
  const { release, image, modules } = await readKernel(source, find);
  const initramfs = await buildInitramfs(modules, find);
  await removeOrphans(dirname(own));
  await makeDirectory(own, { mode: 0o700 });
  await writeAtomically(`${own}/kernel`, image, { mode: 0o444 });
  await writeAtomically(`${own}/initramfs`, initramfs.archive, { mode: 0o444 });
  const sources = [source, ...initramfs.sources];
  const manifest: Manifest = { release, sources, fingerprint: fingerprint(sources) };
  await manifestIn(own).write(manifest);
  return manifest;
}

/** Removes the boot files of kernels that no longer exist. */
async function removeOrphans(dir: string): Promise<void> {
  for (const name of await directories(dir)) {
    const manifest = await manifestIn(`${dir}/${name}`).read();
    if (manifest && fileIdentity(manifest.sources[0]) === undefined) await removeAll(`${dir}/${name}`);
  }
}

function manifestIn(dir: string): JsonFile<Manifest> {
  return new JsonFile(`${dir}/manifest.json`, { onDamage: "throw" });
}

function fingerprint(sources: readonly string[]): string {
  return hash(JSON.stringify([GUEST_TEXTS, sources.map(fileIdentity)]));
}

/** Returns a string that changes whenever a file changes, or undefined if the file is missing. */
export function fileIdentity(path: string): string | undefined {
  const info = statSync(path, { throwIfNoEntry: false });
  return info && `${info.ino} ${info.size} ${info.ctimeMs}`;
}

function hash(text: string): string {
  return sha256Hex(text).slice(0, 16);
}
