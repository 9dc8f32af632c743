import { existsSync } from "node:fs";
import { basename, dirname } from "node:path";
import { type RunCommand, runCommand } from "../../../runtime/lib/command.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import {
  directories,
  makeDirectory,
  removeAll,
  syncDirectory,
  syncTree,
} from "../../../runtime/lib/files.ts";
import { kernelDir, kvmProblem, VM_PACKAGES, VmHost } from "../../../runtime/vm/host.ts";
import { DEFAULT_VM_SETTINGS } from "../../../runtime/vm/selection.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { SETTINGS_PATH } from "../../options/settings.ts";
import { aptInstall, aptKeep, aptOutput, aptUpdate } from "./apt.ts";
import { type AgentSettings, PROGRAM_DIRS } from "./machine.ts";

/** Debian's package that depends on the current kernel for virtual machines. */
const CLOUD_KERNEL = `linux-image-cloud-${Deno.build.arch === "aarch64" ? "arm64" : "amd64"}`;
/**
 * Name prefix of the directories with unpacked kernel packages. {@linkcode kernelDir} is a link to the
 * current one.
 */
const UNPACKED = "package-";

/** The machine that is prepared for virtual machines. */
export interface VmMachine extends Pick<AgentSettings, "dataDir" | "vmKernel"> {
  /** Directory that is treated as the machine's `/`. Empty to use the real root directory. */
  root: string;
  hasApt: boolean;
  host: Pick<VmHost, "missingPackages"> & { prepareGuest(): Promise<{ release: string }> };
  run: RunCommand;
  kvmProblem: typeof kvmProblem;
}

/**
 * Returns what is needed to check and set up microVM support on the machine whose root directory is `root`.
 * Uses the same program directories and settings as that machine's agent will.
 */
export function vmMachine(root: string, { dataDir, vmKernel }: AgentSettings): VmMachine {
  const searchPath = PROGRAM_DIRS.map((dir) => root + dir);
  const settings = { ...DEFAULT_VM_SETTINGS, kernel: vmKernel };
  const host = new VmHost({ dataDir: root + dataDir, searchPath, settings });
  const hasApt = searchPath.some((dir) => existsSync(`${dir}/apt-get`));
  return { root, dataDir, vmKernel, hasApt, host, run: runCommand, kvmProblem };
}

interface Options {
  io: Io;
  dryRun?: boolean;
}

/**
 * Installs the packages that microVMs need, stores the current guest kernel, and builds the initramfs. With
 * `--root`, only lists the packages. Throws {@linkcode CommandError}.
 */
export async function installVm(machine: VmMachine, options: Options): Promise<void> {
  const { io, dryRun } = options;
  if (machine.root !== "") {
    const missing = machine.host.missingPackages();
    if (missing.length > 0) await io.out(`virtual machines need the packages ${missing.join(" ")}\n`);
    return await io.out(
      'run "hypercore install --vm" on the node to prepare the kernel of virtual machines\n',
    );
  }
  try {
    await installPackages(machine, options);
    if (!dryRun) await makeDirectory(machine.dataDir, { mode: 0o700 });
    if (machine.vmKernel === undefined) await updateKernel(machine, options);
    if (!dryRun) await io.out(`virtual machines boot Linux ${(await machine.host.prepareGuest()).release}\n`);
  } catch (cause) {
    throw new CommandError(`Cannot prepare virtual machines: ${reasonOf(cause)}`, exitCode.failed, { cause });
  }
  const problem = await machine.kvmProblem();
  if (problem === undefined) return await io.out("virtual machines use KVM\n");
  await io.out(
    `this machine has no KVM: ${problem}\n` +
      `virtual machines start only with "agent --vm-emulation" (HYPERCORE_VM_EMULATION=true in ${SETTINGS_PATH}), ` +
      "which is slow and not a security boundary\n",
  );
}

async function installPackages(machine: VmMachine, { io, dryRun }: Options): Promise<void> {
  const missing = machine.host.missingPackages();
  if (!machine.hasApt) {
    if (missing.length === 0) return;
    throw new Error(
      `there is no apt-get; install the equivalents of the Debian packages ${
        missing.join(", ")
      }, and repeat the command`,
    );
  }
  const apt = { run: machine.run, io, dryRun };
  await aptUpdate(apt);
  await aptInstall(missing, apt);
  // Look for missing packages again, because only once QEMU is installed can we tell whether it includes
  // virtiofsd.
  const more = machine.host.missingPackages().filter((name) => !missing.includes(name));
  await aptInstall(more, apt);
  await aptKeep(VM_PACKAGES, apt);
}

/**
 * Stores Debian's current cloud kernel for microVMs. The package is only unpacked, because installing it
 * would change the kernel that the node boots.
 */
async function updateKernel(machine: VmMachine, { io, dryRun }: Options): Promise<void> {
  const link = kernelDir(machine.dataDir);
  const wanted = machine.hasApt ? await kernelPackage(machine) : undefined;
  if (wanted === undefined) {
    const kernel = existsSync(link) ? `the kernel in ${link}` : "this machine's kernel";
    return await io.out(`there is no package ${CLOUD_KERNEL}, so virtual machines use ${kernel}\n`);
  }
  const [parent, name] = [dirname(link), UNPACKED + wanted.replace(/[^\w.+-]/g, "_")];
  if (existsSync(link) && basename(await Deno.realPath(link)) === name) return;
  await io.out(`download ${wanted}, unpack it in ${link}\n`);
  if (dryRun) return;
  const draft = `${parent}/${UNPACKED}draft`;
  await removeAll(draft);
  await makeDirectory(draft);
  try {
    await aptOutput(machine, ["apt-get", "download", wanted], { cwd: draft });
    const [archive] = await Array.fromAsync(Deno.readDir(draft));
    await aptOutput(machine, ["dpkg-deb", "-x", `${draft}/${archive.name}`, `${draft}/files`]);
    await syncTree(`${draft}/files`);
    await removeAll(`${parent}/${name}`);
    await Deno.rename(`${draft}/files`, `${parent}/${name}`);
    await syncDirectory(parent);
    await Deno.symlink(name, `${draft}/link`);
    await Deno.rename(`${draft}/link`, link);
    await syncDirectory(parent);
  } finally {
    await removeAll(draft);
  }
  for (const other of await directories(parent)) {
    if (other.startsWith(UNPACKED) && other !== name) await removeAll(`${parent}/${other}`);
  }
}

/** Returns `NAME=VERSION` of the package with the current cloud kernel; undefined if apt knows none. */
async function kernelPackage(machine: VmMachine): Promise<string | undefined> {
  const shown = await aptOutput(machine, ["apt-cache", "show", "--no-all-versions", CLOUD_KERNEL])
    .catch(() => ""); // apt-cache fails for an unknown package
  return /^Depends:.*?\b(linux-image-\S+) \(= (\S+)\)/m.exec(shown)?.slice(1).join("=");
}
