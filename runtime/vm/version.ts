import type { VmProvider } from "../contract/runtimes.ts";
import { outputOf } from "./programs.ts";
import { vmError } from "./selection.ts";

/** The release of a virtual machine monitor (VMM). */
export interface VmmVersion {
  major: number;
  minor: number;
}

/** Earlier releases reject the balloon's field `free_page_reporting`. */
const OLDEST_FIRECRACKER: VmmVersion = { major: 1, minor: 14 };

/**
 * Returns the version of a VMM whose options depend on its release. Returns undefined for QEMU, and for a build
 * that names no release. Throws `precondition` if the program fails or is too old.
 */
export async function checkedVersion(provider: VmProvider, program: string): Promise<VmmVersion | undefined> {
  if (provider === "qemu") return undefined;
  const match = /^\S+ v(\d+)\.(\d+)/.exec(await outputOf(program, ["--version"]));
  if (match === null) return undefined;
  const version = { major: Number(match[1]), minor: Number(match[2]) };
  if (provider !== "firecracker" || isAtLeast(version, OLDEST_FIRECRACKER)) return version;
  throw vmError(
    "precondition",
    `Firecracker ${versionText(version)} at "${program}" is too old; ` +
      `put Firecracker ${versionText(OLDEST_FIRECRACKER)} or later into /usr/local/bin`,
  );
}

export function isAtLeast({ major, minor }: VmmVersion, oldest: VmmVersion): boolean {
  return major > oldest.major || (major === oldest.major && minor >= oldest.minor);
}

function versionText({ major, minor }: VmmVersion): string {
  return `${major}.${minor}`;
}
