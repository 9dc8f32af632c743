import { createHash } from "node:crypto";
import { statSync } from "node:fs";
import { directories, makeDirectory, readIfExists, removeAll, writeAtomically } from "../lib/files.ts";
import { buildInitramfs, GUEST_TEXTS } from "./initramfs.ts";
import { type FindProgram, readKernel } from "./kernel.ts";

/** The files from which guests boot, as paths on the node. */
export interface BootFiles {
  kernel: string;
  initramfs: string;
  /** Release of the kernel, as in `uname -r`. */
  release: string;
}

/** What a folder of boot files was built from. It is written last. */
interface Manifest {
  release: string;
  /** Paths of the node's files; that of the kernel is the first. */
  sources: string[];
  fingerprint: string;
}

/**
 * Returns the boot files for the kernel at the path `source`, in a folder below `dir`. Builds them if they are missing, or if one of
 * their sources has changed, as by an update of a package. Running guests keep their files. Throws `precondition`.
 */
export async function ensureBootFiles(
  source: string,
  { dir, find }: { dir: string; find: FindProgram },
): Promise<BootFiles> {
  const own = `${dir}/${hash(source)}`;
  const paths = { kernel: `${own}/kernel`, initramfs: `${own}/initramfs` };
  const known = await readManifest(own);
  if (known && known.fingerprint === fingerprint(known.sources)) return { ...paths, release: known.release };

  const { release, image, modules } = await readKernel(source, find);
  const initramfs = await buildInitramfs(modules, find);
  await removeOrphans(dir);
  await makeDirectory(own, { mode: 0o700 });
  await writeAtomically(paths.kernel, image, { mode: 0o444 });
  await writeAtomically(paths.initramfs, initramfs.archive, { mode: 0o444 });
  const sources = [source, ...initramfs.sources];
  const manifest: Manifest = { release, sources, fingerprint: fingerprint(sources) };
  await writeAtomically(`${own}/manifest.json`, JSON.stringify(manifest));
  return { ...paths, release };
}

/** Removes the boot files of kernels that no longer exist. */
async function removeOrphans(dir: string): Promise<void> {
  for (const name of await directories(dir)) {
    const manifest = await readManifest(`${dir}/${name}`);
    if (manifest && fileIdentity(manifest.sources[0]) === undefined) await removeAll(`${dir}/${name}`);
  }
}

async function readManifest(dir: string): Promise<Manifest | undefined> {
  const text = await readIfExists(`${dir}/manifest.json`);
  return text === undefined ? undefined : JSON.parse(text);
}

function fingerprint(sources: readonly string[]): string {
  return hash(JSON.stringify([GUEST_TEXTS, sources.map(fileIdentity)]));
}

/** Returns a text that changes with a file; undefined if it is missing. */
export function fileIdentity(path: string): string | undefined {
  const info = statSync(path, { throwIfNoEntry: false });
  return info && `${info.ino} ${info.size} ${info.ctimeMs}`;
}

function hash(text: string): string {
  return createHash("sha256").update(text).digest("hex").slice(0, 16);
}
