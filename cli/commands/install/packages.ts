import { AGENT_PACKAGES } from "../../../runtime/machine/host_packages.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { CommandError, exitCode } from "../../exit.ts";
import { isConfirmed } from "../../input.ts";
import { aptInstall, aptKeep, type AptOptions, aptUpdate } from "./apt.ts";
import { missingPackages, program } from "./machine.ts";

export interface PackageOptions extends AptOptions {
  exists: (path: string) => boolean;
  /** Content of `/etc/debian_version`, if any. */
  debianVersion?: string;
  needsWireGuard: boolean;
  /** Whether `--yes` was given, so that packages are installed without asking. */
  yes?: boolean;
  /** Whether Hypercore is a Debian package, whose own dependencies keep the agent's packages installed. */
  isPackaged?: boolean;
}

/**
 * Installs the packages that the agent needs, and makes sure that they stay when Docker is removed. Returns
 * whether anything has changed, or would in a dry run. Throws {@linkcode CommandError}.
 */
export async function installPackages(options: PackageOptions): Promise<boolean> {
  const hasInstalled = await installMissing(options);
  if (options.isPackaged || !program("apt-mark").some(options.exists)) return hasInstalled;
  const hasMarked = await aptKeep(AGENT_PACKAGES, options).catch((cause) => {
    const message = `Cannot mark the agent's packages as wanted: ${reasonOf(cause)}`;
    throw new CommandError(message, exitCode.failed, { cause });
  });
  return hasInstalled || hasMarked;
}

/**
 * Installs the missing packages if the user agrees. Otherwise only lists them, and throws {@linkcode
 * CommandError} if a required one is missing. Returns whether any were installed, or would be in a dry run.
 */
async function installMissing(options: PackageOptions): Promise<boolean> {
  const { exists, io } = options;
  const required = missingPackages(exists, options);
  const recommended = missingRecommended(options).filter(({ name }) => !required.includes(name));
  if (required.length + recommended.length === 0) return false;
  if (required.length > 0) await io.out(`missing, and required: ${required.join(" ")}\n`);
  for (const { name, purpose } of recommended) await io.out(`missing for ${purpose}: ${name}\n`);
  const hasApt = program("apt-get").some(exists);
  if (!hasApt || !await agrees(options)) {
    if (required.length === 0) return false;
    const wayOut = hasApt
      ? "--yes installs them"
      : "there is no apt-get, so install your distribution's equivalents of these Debian packages";
    throw new CommandError(`Cannot install: this machine lacks ${required.join(", ")}; ${wayOut}`);
  }
  await aptUpdate(options);
  await aptInstall(required, options).catch((cause) => {
    throw new CommandError(`Cannot install the packages: ${reasonOf(cause)}`, exitCode.failed, { cause });
  });
  let hasInstalled = required.length > 0;
  // One call for each, because apt installs nothing if it lacks one of the packages that it is given.
  for (const { name, purpose } of recommended) {
    await aptInstall([name], options).then(
      () => hasInstalled = true,
      (error) =>
        io.err(`warning: continuing without ${name}, which is only for ${purpose}: ${reasonOf(error)}\n`),
    );
  }
  return hasInstalled;
}

async function agrees({ yes, dryRun, io }: PackageOptions): Promise<boolean> {
  return yes || dryRun ||
    (io.stdinIsTerminal && await isConfirmed("Install these packages with apt-get?", io));
}

/** Returns the missing packages that are only needed for optional features. */
function missingRecommended(
  { exists, debianVersion = "" }: PackageOptions,
): { name: string; purpose: string }[] {
  // Debian 13 moved qemu-storage-daemon to qemu-utils. Derivatives have no version number in
  // /etc/debian_version, so they get both packages.
  const qemu = parseInt(debianVersion) >= 13 ? ["qemu-utils"] : ["qemu-system-common", "qemu-utils"];
  return [
    {
      name: "ca-certificates",
      purpose: "your own certificate authorities",
      paths: program("update-ca-certificates"),
    },
    { name: "wireguard-tools", purpose: "clusters of several nodes", paths: program("wg") },
    { name: "openssh-client", purpose: '"node add" and SFTP', paths: program("ssh") },
    { name: "restic", purpose: "backups", paths: program("restic") },
    { name: "catatonit", purpose: "--init", paths: program("catatonit") },
    ...qemu.map((name) => ({ name, purpose: "mirrored volumes", paths: program("qemu-storage-daemon") })),
  ].filter(({ paths }) => !paths.some(exists));
}
