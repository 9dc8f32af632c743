import { basename, join } from "node:path";
import { isDirectory } from "../../../runtime/lib/files.ts";
import { CommandError, UsageError } from "../../exit.ts";
import { printable } from "../../output/mod.ts";
import { isPackageFile, SUMS_FILE } from "../install/executable.ts";

/** Maps Deno's platform names to the Debian architecture names that release files use. */
const ARCHITECTURES = new Map([["linux/x86_64", "amd64"], ["linux/aarch64", "arm64"]]);
/** Matches the name of a release's executable or package, and captures its CPU. */
const RELEASE_NAME = /^hypercore(?:-linux-(\w+)|_[^_]+_(\w+)\.deb)$/;

/** The release file or directory given with `--binary`. */
export interface Release {
  path: string;
  /** Names of the files in the release directory. Absent if `path` is a single file. */
  names?: readonly string[];
}

/** The properties of a node that decide which binary or package it needs for an upgrade. */
export interface Need {
  /** Name of the node, for messages. */
  name: string;
  /** The node's platform as `hypercore version` prints it, such as `linux/x86_64`. */
  platform: string;
  isPackage: boolean;
}

/**
 * Inspects the file or directory given with `--binary`. Throws {@linkcode UsageError} if `--sha256` is
 * combined with a directory.
 */
export async function openRelease({ binary, sha256 }: { binary: string; sha256?: string }): Promise<Release> {
  if (!await isDirectory(binary)) return { path: binary };
  if (sha256 !== undefined) {
    throw new UsageError(
      `--sha256: "${binary}" is a directory; put a ${SUMS_FILE} that you trust into it instead`,
    );
  }
  try {
    return { path: binary, names: await Array.fromAsync(Deno.readDir(binary), ({ name }) => name) };
  } catch (cause) {
    throw new CommandError(`Cannot use "${binary}": ${(cause as Error).message}`, 1, { cause });
  }
}

/**
 * Returns the path of the release file for each node, in the order of `needs`. A single file may have any
 * name if all nodes have the same CPU. Throws {@linkcode CommandError} unless exactly one file fits each
 * node.
 */
export function chooseFiles({ path, names }: Release, needs: readonly Need[]): string[] {
  const isUniform = new Set(needs.map(({ platform }) => platform)).size === 1;
  return needs.map(({ name, platform, isPackage }) => {
    const cpu = ARCHITECTURES.get(platform) ?? printable(platform);
    const fits = (file: string, otherwise?: string) =>
      isPackageFile(file) === isPackage && (cpuOf(file) ?? otherwise) === cpu;
    const wanted = isPackage
      ? `the package hypercore_VERSION_${cpu}.deb`
      : `the executable hypercore-linux-${cpu}`;
    const refusal = (reason: string) =>
      new CommandError(`Cannot use "${path}": ${name} needs ${wanted}${reason}`);
    if (names === undefined) {
      if (fits(basename(path), isUniform ? cpu : undefined)) return path;
      throw refusal("; give --binary a directory with the files of the release");
    }
    const found = names.filter((file) => fits(file)).sort();
    if (found.length === 1) return join(path, found[0]);
    throw refusal(
      found.length === 0
        ? "; download it into that directory"
        : `, and there are ${found.join(" and ")}; keep only one`,
    );
  });
}

function cpuOf(file: string): string | undefined {
  const match = RELEASE_NAME.exec(file);
  return match?.[1] ?? match?.[2];
}
