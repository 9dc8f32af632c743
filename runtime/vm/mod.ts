/**
 * Runs a container in a microVM. The VMM runs in an ordinary container (`supervisor.sh`), and crun runs the
 * workload's container in the guest (`guest/`). `specs.ts` builds the OCI specs of both containers,
 * `drivers.ts` builds the VMM's command line, and `host.ts` finds the required programs on the node.
 * {@linkcode VirtualMachines} connects them to the engine. See docs/explanations/applications.md.
 */

import { existsSync, readdirSync } from "node:fs";
import { constants } from "node:os";
import { basename, dirname } from "node:path";
import { specJson } from "../containerd/any.ts";
import { HELPER_PATH } from "../contract/helper.ts";
import { diskLevelOf, type Reclaim } from "../kernel/disk_level.ts";
import type { ContainerUsage } from "../engine.ts";
import type { ExecRelay } from "../io/exec.ts";
import type { ProcessSpec } from "../io/process_spec.ts";
import { cannot } from "../lib/errors.ts";
import { removeAll } from "../lib/files.ts";
import { Semaphore } from "../lib/locks.ts";
import { commandLine } from "../lib/wording/command_line.ts";
import type { ContainerNetwork } from "../network/contract.ts";
import { CONTROL_TAP, TAP_USER } from "../network/taps.ts";
import { openFilesLimit, type RuntimeSpec, type SpecMount } from "../oci/spec.ts";
import type { MountCalls } from "../userns/mount_calls.ts";
import { isDirectoryMount } from "../volumes/container_mounts.ts";
import { DRIVERS, KVM, TUN, virtiofsdArguments, VMM_PATHS } from "./drivers.ts";
import { type ResolvedVm, tscKHz } from "./host.ts";
import { dockerDataIndex } from "./privileged.ts";
import { checkVmNeeds, vmMemory } from "./selection.ts";
import {
  bindMount,
  guestProcess,
  guestSpec,
  SHARED_ROOT,
  sharedPath,
  supervisorProcess,
  virtualCpus,
  vmmSpec,
} from "./specs.ts";
import { VmState } from "./state.ts";
import supervisor from "./supervisor.sh" with { type: "text" };
import suspend from "./suspend.sh" with { type: "text" };
import {
  MAX_WATCHED_FILES,
  type OrderOptions,
  originOf,
  type StartInputs,
  Suspension,
} from "./suspension.ts";

/**
 * Maximum number of concurrent exec processes in a virtual machine, not counting the health check and the helper.
 * Each takes memory outside of the container's limit. Beyond this number, an exec gets `resource_exhausted`.
 */
export const MAX_VM_EXECS = 16;

/**
 * Extra time after the boot timeout in which the supervisor script can report the timeout, in milliseconds.
 */
const REPORT_MS = 30_000;

/**
 * Time that a guest gets to flush its caches after its process was killed, in milliseconds. The supervisor
 * script then kills the VMM.
 */
export const GUEST_SYNC_MS = 30_000;

/**
 * Maximum number of suspended guests that are resumed at a time only to be stopped gracefully. Further guests
 * wait for their turn. The limit exists because the node has not reserved memory for suspended guests, so
 * resuming many at once could exhaust it.
 */
const MAX_RESUMED_FOR_STOP = 2;

export interface VirtualMachinesOptions {
  /** Directory on an in-memory file system that all users can enter. */
  stateDir: string;
  /** Directory on a disk, for root file systems that are disk images, and for the memory of suspended guests. */
  dataDir: string;
  /**
   * Fraction of the data directory's disk that the memory files of suspended guests must leave free; zero by
   * default.
   */
  diskReserve?: number;
  reclaim?: Reclaim;
  bootTimeoutMs: number;
  calls: Pick<MountCalls, "mountDevices">;
}

/** What is needed to prepare a container's virtual machine with {@linkcode VirtualMachines.prepare}. */
export interface VmRequest {
  /** The OCI spec with which the container would run directly on the host. */
  spec: RuntimeSpec;
  vm: ResolvedVm;
  network: Pick<ContainerNetwork, "address" | "gateway" | "hasIpv6" | "firstHostId">;
  /**
   * Directory for the temporary mounts that starting the virtual machine needs. The caller removes it once
   * containerd has created the task.
   */
  mountDir: string;
  /** The container's in-memory files, such as secrets. */
  files?: StartInputs["files"];
}

/** Manages the files of this node's virtual machines, by the ids of their containers. */
export class VirtualMachines {
  readonly #options: VirtualMachinesOptions;
  readonly #stateRoot: string;
  readonly #diskRoot: string;
  readonly #memoryRoot: string;
  readonly #resumedForStop = new Semaphore(MAX_RESUMED_FOR_STOP);
  /** Upper bound of the bytes that the guests which are currently being suspended can write. */
  #suspendingBytes = 0;
  /** Container ids by the ids of their exec processes. */
  readonly #execs = new Map<string, string>();

  constructor(options: VirtualMachinesOptions) {
    this.#options = options;
    this.#stateRoot = `${options.stateDir}/vms`;
    this.#diskRoot = `${options.dataDir}/vm-disks`;
    this.#memoryRoot = `${options.dataDir}/vm-memory`;
  }

  /**
   * Writes the files for a container's next task. Returns the spec of the VMM's container, and additional
   * mounts for it that must not be ID-mapped. Throws `invalid` if the provider cannot run the container.
   */
  prepare(id: string, request: VmRequest): { spec: RuntimeSpec; systemMounts: SpecMount[] } {
    const { spec, vm, network: { firstHostId: owner = 0 }, mountDir } = request;
    checkVmNeeds(vm.provider, {
      memoryBytes: spec.linux.resources.memory.limit,
      directories: spec.mounts.filter(isDirectoryMount).map(({ destination }) => destination),
      hasDiskLimit: false,
    });
    const dir = `${this.#stateRoot}/${id}`;
    if (existsSync(dir)) Deno.removeSync(dir, { recursive: true });
    makeDirectory(this.#stateRoot, { mode: 0o711 });
    makeDirectory(dir, { mode: 0o700, owner });
    writeRoot(`${dir}/root`, owner);
    const maxOpenFiles = openFilesLimit(Deno.readTextFileSync("/proc/self/limits"));
    this.#writeState(id, request, maxOpenFiles);

    const devices = vm.accelerator === "kvm" ? [TUN, KVM] : [TUN];
    Deno.mkdirSync(`${mountDir}/devices`, { recursive: true, mode: 0o700 });
    this.#options.calls.mountDevices(`${mountDir}/devices`, devices);
    const programs = [vm.program, ...vm.virtiofsd ? [vm.virtiofsd.program] : []];
    const systemMounts = [
      bindMount("/usr", "/usr", "ro"),
      ...programs.filter((path) => path !== programPath(path)).map((path) =>
        bindMount(path, programPath(path))
      ),
      ...devices.map(({ path }) => bindMount(`${mountDir}/devices/${basename(path)}`, path)),
      bindMount(vm.boot.kernel, VMM_PATHS.kernel),
      bindMount(vm.boot.initramfs, VMM_PATHS.initramfs),
      ...vm.boot.modules === undefined ? [] : [bindMount(vm.boot.modules, VMM_PATHS.modules, "ro")],
      bindMount(this.#state(id).dir, "/state"),
      // containerd mounts the container's layers at `rootfs` in the task's bundle.
      bindMount("rootfs", SHARED_ROOT),
    ];
    if (vm.virtiofsd === undefined) {
      makeDirectory(this.#diskRoot, { mode: 0o700 });
      makeDirectory(dirname(this.diskPath(id)), { mode: 0o711, owner });
      // Update the owner of the virtual machine's disk file. The container's host user ids change when its
      // network, and with it its user namespace, is replaced.
      if (existsSync(this.diskPath(id))) Deno.chownSync(this.diskPath(id), owner, owner);
      systemMounts.push(bindMount(dirname(this.diskPath(id)), dirname(VMM_PATHS.disk)));
    }
    const origin = originOf(programs, { files: request.files, env: spec.process.env });
    const memoryBytes = vmMemory(spec.linux.resources.memory.limit).guestMiB * 2 ** 20;
    this.#suspension(id).prepare({ ...origin, memoryBytes, obstacle: vm.suspendBlocker });
    const canSuspend = vm.suspendBlocker === undefined;
    if (canSuspend) {
      makeDirectory(this.#memoryRoot, { mode: 0o711 });
      makeDirectory(`${this.#memoryRoot}/${id}`, { mode: 0o700, owner });
      systemMounts.push(bindMount(`${this.#memoryRoot}/${id}`, dirname(VMM_PATHS.suspended)));
    }
    const architecture = Deno.build.arch;
    return {
      spec: vmmSpec(spec, { architecture, rootDir: `${dir}/root`, devices, maxOpenFiles, canSuspend }),
      systemMounts,
    };
  }

  /**
   * Waits until the main process of a started task is running in the guest. Returns at once for containers
   * without a virtual machine. `pid` is the task's pid. Throws `failed` with the reason and the console's
   * last lines.
   */
  async untilRunning(id: string, { pid, signal }: { pid: number; signal: AbortSignal }): Promise<void> {
    const state = this.#state(id);
    if (!existsSync(state.dir)) return;
    const timeoutMs = this.#options.bootTimeoutMs + REPORT_MS;
    const reason = await state.startFailure("main", { pid, timeoutMs, signal });
    if (reason === undefined) return;
    const lines = state.console().map((line) => `\n  ${line}`).join("");
    const shown = lines && `. The last lines of its console:${lines}`;
    throw cannot(`start "${id}" in a virtual machine`, "failed", `${reason}${shown}`);
  }

  /**
   * Prepares to kill a container's main process, and returns the number of the signal to send to the task.
   * For an ordinary container, that is SIGKILL.
   *
   * For a virtual machine, SIGKILL would kill the VMM and lose the guest's unwritten data. So this returns
   * another signal, which the supervisor script forwards to the guest's process as SIGKILL. The task then
   * exits within {@linkcode GUEST_SYNC_MS}.
   */
  prepareKill(id: string): number {
    const isPassedOn = !this.isSuspended(id) && this.#state(id).requestKill();
    return isPassedOn ? constants.signals.SIGTERM : constants.signals.SIGKILL;
  }

  /** Returns whether the guest of a running task is suspended, or is being suspended or resumed. */
  isSuspended(id: string): boolean {
    return this.#suspension(id).isSuspended;
  }

  /**
   * Suspends a guest to a file. Returns undefined on success, and otherwise the reason why the guest was not
   * suspended.
   */
  async suspend(id: string, options: Omit<OrderOptions, "timeoutMs">): Promise<string | undefined> {
    const { dataDir, diskReserve = 0, bootTimeoutMs } = this.#options;
    const suspension = this.#suspension(id);
    await this.#options.reclaim?.("data", this.#suspendingBytes + suspension.memoryBytes);
    const { free, total } = await diskLevelOf(dataDir);
    const roomBytes = free.bytes - diskReserve * total.bytes - this.#suspendingBytes;
    const { memoryBytes } = suspension;
    this.#suspendingBytes += memoryBytes;
    try {
      return await suspension.suspend({ ...options, roomBytes, timeoutMs: bootTimeoutMs + GUEST_SYNC_MS });
    } finally {
      this.#suspendingBytes -= memoryBytes;
    }
  }

  /**
   * Resumes a suspended guest, unless its environment variables or in-memory files have changed since it was
   * started. Returns undefined on success, and otherwise the reason why the saved memory is lost.
   */
  resume(id: string, options: Omit<OrderOptions, "timeoutMs"> & StartInputs): Promise<string | undefined> {
    return this.#suspension(id).resume({ ...options, timeoutMs: this.#options.bootTimeoutMs });
  }

  /**
   * Resumes a guest if it is suspended, so that its process can handle the stop signal. The guest stays
   * suspended if that fails. Dispose of the result when the task has exited.
   */
  async resumeForStop(id: string, options: Omit<OrderOptions, "timeoutMs">): Promise<Disposable | undefined> {
    if (!this.isSuspended(id)) return undefined;
    using stack = new DisposableStack();
    stack.use(await this.#resumedForStop.acquire(options.signal));
    await this.resume(id, options);
    return stack.move();
  }

  /**
   * Removes the encrypted memory file of a suspended guest whose task has exited. The file is useless then,
   * because its key existed only in the task's memory. Idempotent.
   */
  async discardMemory(id: string): Promise<void> {
    const path = `${this.#memoryRoot}/${id}/${basename(VMM_PATHS.suspended)}`;
    if (existsSync(path)) await removeAll(path);
  }

  /**
   * Returns a relay that runs exec processes in a container's guest. `overrides` replace fields of the
   * process's spec.
   */
  execRelay(id: string, overrides: ProcessSpec = {}): ExecRelay {
    const state = this.#state(id);
    return {
      prepare: (execId, { process, endsGroup, healthCheck, isHelper }) => {
        const isCounted = !healthCheck && !isHelper;
        if (isCounted && [...this.#execs.values()].filter((each) => each === id).length >= MAX_VM_EXECS) {
          const reason = `its virtual machine runs ${MAX_VM_EXECS} exec processes already; stop one of them`;
          throw cannot(`exec in "${id}"`, "exhausted", reason);
        }
        if (isCounted) this.#execs.set(execId, id);
        state.create(`${execId}.json`, specJson(guestProcess({ ...process, ...overrides })));
        state.create(`${execId}.start`);
        return { ...supervisorProcess(process, [execId, ...endsGroup ? ["group"] : []]) };
      },
      untilRunning: async (execId, { pid, signal }) => {
        const reason = await state.startFailure(execId, {
          pid,
          timeoutMs: this.#options.bootTimeoutMs,
          signal,
        });
        await state.removeProcess(execId);
        if (reason !== undefined) throw cannot(`exec in "${id}"`, "failed", reason);
      },
      release: (execId) => {
        this.#execs.delete(execId);
        return state.removeProcess(execId);
      },
    };
  }

  /**
   * Replaces the measured memory and process count of each virtual machine with the values that the guest
   * reports for its container. The reported memory is capped at the virtual machine's actual usage.
   */
  correctUsage(measured: Map<string, ContainerUsage>): void {
    for (const id of this.owners()) {
      const [outer, inner] = [measured.get(id), this.#state(id).usage()];
      if (outer === undefined || inner === undefined) continue;
      measured.set(id, {
        ...outer,
        memoryBytes: Math.min(inner.memoryBytes, outer.memoryBytes),
        pids: inner.pids,
      });
    }
  }

  /**
   * Returns the number of out-of-memory kills in a guest during its latest run. Returns zero for containers
   * without a virtual machine.
   */
  oomKills(id: string): number {
    const state = this.#state(id);
    return existsSync(state.dir) ? state.usage()?.oomKills ?? 0 : 0;
  }

  /**
   * Returns the path of the disk image with a container's root file system. The file exists only if the
   * provider uses a disk as the root.
   */
  diskPath(id: string): string {
    return `${this.#diskRoot}/${id}/${basename(VMM_PATHS.disk)}`;
  }

  /** Returns the ids of the containers that have virtual machine files on this node. */
  owners(): string[] {
    const roots = [this.#stateRoot, this.#diskRoot, this.#memoryRoot].filter((root) => existsSync(root));
    return [...new Set(roots.flatMap((root) => readdirSync(root)))];
  }

  /** Removes the virtual machine files of a container whose task has exited. Idempotent. */
  async release(id: string): Promise<void> {
    for (const root of [this.#stateRoot, this.#diskRoot, this.#memoryRoot]) await removeAll(`${root}/${id}`);
  }

  #state(id: string): VmState {
    return new VmState(`${this.#stateRoot}/${id}/state`);
  }

  #suspension(id: string): Suspension {
    return new Suspension(this.#state(id));
  }

  #writeState(id: string, { spec, vm, network }: VmRequest, maxOpenFiles: number): void {
    const { accelerator, virtiofsd } = vm;
    const canSuspend = vm.suspendBlocker === undefined;
    const isPrivileged = vm.boot.modules !== undefined;
    const dockerData = isPrivileged ? dockerDataIndex(spec) : undefined;
    const helper = spec.mounts.findIndex(({ destination }) => destination === HELPER_PATH);
    const helperDisk = virtiofsd === undefined && helper >= 0 ? sharedPath(helper) : undefined;
    const { args, config } = DRIVERS[vm.provider].launch({
      architecture: Deno.build.arch,
      accelerator,
      vmmVersion: vm.vmmVersion,
      cpus: virtualCpus(spec, navigator.hardwareConcurrency),
      memoryMiB: vmMemory(spec.linux.resources.memory.limit).guestMiB,
      maxOpenFiles,
      address: network.address,
      gateway: network.gateway,
      hasIpv6: network.hasIpv6,
      canSuspend,
      tscKHz: accelerator === "emulation" ? tscKHz(Deno.readTextFileSync("/proc/cpuinfo")) : undefined,
      isPrivileged,
      dockerDataIndex: dockerData,
      helperDisk,
    });
    const unprivileged = [
      `--reuid=${TAP_USER}`,
      `--regid=${TAP_USER}`,
      "--clear-groups",
      "--bounding-set=-all",
    ];
    const vmm = ["setpriv", ...unprivileged, programPath(vm.program), ...args];
    // Let virtiofsd keep its capabilities when it switches to a guest user's id. The guest has already
    // checked the file permissions. Without capabilities, the host would check them again, and wrongly deny
    // access because it does not know the user's supplementary groups.
    const privileged = ["setpriv", "--securebits=+no_setuid_fixup"];
    const files = virtiofsd
      ? [...privileged, programPath(virtiofsd.program), ...virtiofsdArguments(virtiofsd)]
      : [];
    const resolvConf = spec.mounts.findIndex(({ destination }) => destination === "/etc/resolv.conf");
    const state = this.#state(id);
    makeDirectory(state.dir, { mode: 0o711 });
    state.create(
      "settings",
      `guest=${CONTROL_TAP.guestAddress} boot_seconds=${Math.ceil(this.#options.bootTimeoutMs / 1000)}\n` +
        `sync_seconds=${GUEST_SYNC_MS / 1000}\n` +
        `docker_data=${dockerData === undefined ? "" : sharedPath(dockerData)}\n` +
        `can_suspend=${canSuspend ? 1 : ""} vmm_user=${TAP_USER} max_files=${MAX_WATCHED_FILES}\n` +
        `resolv_conf=${sharedPath(resolvConf)} helper_disk=${helperDisk ?? ""}\n` +
        commandLine`vmm=(${vmm})\nvirtiofsd=(${files})\n`,
    );
    state.create("main.json", specJson(guestSpec(spec, { isPrivileged })));
    for (const name of ["main.start", "usage", "console", "kill"]) state.create(name);
    if (config === undefined) return;
    Deno.writeTextFileSync(`${state.dir}/${basename(VMM_PATHS.config)}`, JSON.stringify(config), {
      mode: 0o444,
    });
  }
}

/** Returns the path at which a host program appears in the VMM's container. */
function programPath(path: string): string {
  return path.startsWith("/usr/") ? path : `/programs/${basename(path)}`;
}

/**
 * Writes the root directory of a VMM's container. runc adds the mount points as `owner`, and then makes the
 * root read-only.
 */
function writeRoot(root: string, owner: number): void {
  for (const name of ["", "etc", "var"]) makeDirectory(`${root}/${name}`, { mode: 0o755, owner });
  for (const name of ["bin", "sbin", "lib", "lib64"]) Deno.symlinkSync(`usr/${name}`, `${root}/${name}`);
  Deno.symlinkSync("../run", `${root}/var/run`);
  Deno.writeTextFileSync(`${root}/etc/passwd`, "root:x:0:0::/:/bin/sh\n", { mode: 0o444 });
  Deno.writeTextFileSync(`${root}/supervisor.sh`, supervisor, { mode: 0o444 });
  Deno.writeTextFileSync(`${root}/suspend.sh`, suspend, { mode: 0o444 });
}

/** Creates a directory if necessary, and sets its mode regardless of the umask. */
function makeDirectory(path: string, { mode, owner = 0 }: { mode: number; owner?: number }): void {
  Deno.mkdirSync(path, { recursive: true, mode });
  Deno.chmodSync(path, mode);
  Deno.chownSync(path, owner, owner);
}
