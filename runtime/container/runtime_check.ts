import { existsSync, statSync } from "node:fs";
import { runCommand } from "../lib/command.ts";
import { isDiskFull, reasonOf } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";
import { repeat } from "../lib/repeat.ts";
import { HostSpecBuilder, type HostSpecBuilderOptions } from "../oci/mod.ts";
import { inUserNamespace } from "../userns/oci_spec.ts";
import { FIRST_HOST_ID, IDS_PER_CONTAINER } from "../userns/id_ranges.ts";
import type { UserNamespaces } from "../userns/mod.ts";
import type { MountCalls } from "../userns/mount_calls.ts";
import { killOrphanedProcesses, type ProcessOwner } from "./orphaned_processes.ts";
import { TASK_TIMEOUT_MS } from "./task.ts";
import { probeSpec } from "./probe_spec.ts";

/**
 * How often a failed check of the container runtime is retried, and how often the OCI runtime's executable is
 * examined for changes, in milliseconds.
 */
const INTERVAL_MS = 5_000;

/** Id of the container that {@linkcode ProbeContainer} runs. No workload can have this id. */
export const PROBE_ID = "runtime_probe";

/**
 * Host directories that the probe container mounts instead of an image. The container runs the host's `true`.
 */
const SYSTEM_DIRS = ["/bin", "/lib", "/lib64", "/usr"];

const PROBE_SPEC = probeSpec({ id: PROBE_ID, image: "", args: ["true"], hostname: "probe" });

export interface RuntimeCheckOptions {
  /** Returns the path of the default OCI runtime. Throws if the runtime or its shim is missing. */
  findProgram(): string;
  /**
   * Checks the machine's other requirements for running containers. Throws an error with the reason and the
   * remedy if one is not met.
   */
  checkMachine(signal: AbortSignal): Promise<void>;
  /** Runs a probe container with the OCI runtime at the path `program`. Throws the reason if that fails. */
  probe(program: string, signal: AbortSignal): Promise<void>;
  log: Log;
}

/**
 * Checks whether this node can start containers, by running one. The check is repeated while it fails, when
 * the OCI runtime's executable has changed, and on request. The previous result stays valid while a check
 * runs, so a slow runtime does not count as broken.
 */
export class RuntimeCheck implements AsyncDisposable {
  /**
   * Why this node cannot start containers, and the remedy. Undefined if it can, and before the first result.
   */
  failure: string | undefined;
  /** Whether the first check of this node's ability to run containers has finished. */
  hasResult = false;
  readonly #options: RuntimeCheckOptions;
  readonly #stopped = new AbortController();
  #onResult?: (failure: string | undefined) => void;
  #isStarted = false;
  #running?: Promise<void>;
  /** Device, inode and change time of the OCI runtime's executable at the last check. */
  #checked = "";

  constructor(options: RuntimeCheckOptions) {
    this.#options = options;
  }

  /**
   * Starts checking whether this node can run containers. Calls `onResult` with the first result, and
   * whenever the result changes.
   */
  start(onResult?: (failure: string | undefined) => void): void {
    this.#onResult = onResult;
    this.#isStarted = true;
    const isDue = () => this.failure !== undefined || this.#identity() !== this.#checked;
    repeat(() => isDue() && this.repeat(), { everyMs: INTERVAL_MS, signal: this.#stopped.signal });
    void this.repeat();
  }

  /**
   * Checks again whether this node can run containers, or waits for the check in progress. Does nothing
   * before {@linkcode start}. Never rejects.
   */
  repeat(): Promise<void> {
    if (!this.#isStarted) return Promise.resolve();
    return this.#running ??= this.#check().finally(() => this.#running = undefined);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isStarted = false;
    this.#stopped.abort();
    await this.#running;
  }

  async #check(): Promise<void> {
    const { findProgram, checkMachine, probe } = this.#options;
    const { signal } = this.#stopped;
    this.#checked = this.#identity();
    let describe = reasonOf;
    try {
      await checkMachine(signal);
      describe = runtimeFailure;
      await probe(findProgram(), signal);
      this.#record(undefined);
    } catch (error) {
      if (signal.aborted) return;
      // If the test failed because the disk is full, keep the previous result. A full disk says nothing about
      // the container runtime, and the node must still accept the commands that free space.
      this.#record(isDiskFull(error) ? this.failure : describe(error));
    }
  }

  #record(failure: string | undefined): void {
    const { log } = this.#options;
    const { failure: before, hasResult } = this;
    this.failure = failure;
    this.hasResult = true;
    if (hasResult && failure === before) return;
    if (failure === undefined && before !== undefined) log.info("this node can start containers again");
    if (failure !== undefined && before === undefined) {
      log.error("this node accepts no workloads, because it cannot start containers", { reason: failure });
    }
    this.#onResult?.(failure);
  }

  /** Returns a string that changes when the OCI runtime's executable is replaced or removed. */
  #identity(): string {
    try {
      const { dev, ino, ctimeMs } = statSync(this.#options.findProgram());
      return `${dev} ${ino} ${ctimeMs}`;
    } catch (error) {
      return reasonOf(error);
    }
  }
}

function runtimeFailure(error: unknown): string {
  const remedy = "repair or reinstall the packages runc and containerd, and the agent recovers by itself";
  return `runc cannot start a container (${reasonOf(error)}); ${remedy}`;
}

/**
 * Options of {@linkcode ProbeContainer}, the container that tests whether containers can start. `dir` is
 * inside the agent's state directory.
 */
export interface ProbeContainerOptions
  extends ProcessOwner, Pick<HostSpecBuilderOptions, "dir" | "layerFiles"> {
  userNamespaces: Pick<UserNamespaces, "obstacle" | "mountDir" | "mountOwner" | "namespaceFile" | "release">;
  mountCalls: Pick<MountCalls, "bind" | "createNetwork">;
}

/**
 * A test container that has the same kind of spec as a workload, and exits at once. It runs without
 * containerd, an image or an IP address, so it writes nothing to the data directory and no client sees it.
 */
export class ProbeContainer {
  readonly #options: ProbeContainerOptions;
  readonly #specs: HostSpecBuilder;

  constructor(options: ProbeContainerOptions) {
    this.#options = options;
    const { dir, layerFiles, client } = options;
    this.#specs = new HostSpecBuilder({ dir, layerFiles, containerdNamespace: client.namespace });
  }

  /** Runs a test container with the OCI runtime at the path `program`. Throws the reason if that fails. */
  async run(program: string, signal: AbortSignal): Promise<void> {
    const { dir, runtimeStateRoot, client } = this.#options;
    const bundle = `${dir}/${PROBE_ID}`;
    await this.#clear();
    try {
      await this.#writeBundle(bundle);
      const args = ["--root", `${runtimeStateRoot}/${client.namespace}`, "run", "--bundle", bundle, PROBE_ID];
      const { code, stderr } = await runCommand({ program, args, timeoutMs: TASK_TIMEOUT_MS, signal });
      if (code !== 0) throw new Error(lastMessage(stderr) || `exit code ${code}`);
    } finally {
      await this.#clear();
    }
  }

  /**
   * Writes the probe container's OCI bundle. The bundle is reused and never removed: host directories are
   * mounted inside it, so a recursive removal would be dangerous.
   */
  async #writeBundle(bundle: string): Promise<void> {
    const firstHostId = this.#options.userNamespaces.obstacle === undefined ? FIRST_HOST_ID : undefined;
    // Create the directory here, with a mode that lets the container's root reach its root file system. The
    // spec builder would use a stricter mode.
    await Deno.mkdir(bundle, { recursive: true, mode: 0o711 });
    const { spec } = await this.#specs.build({
      container: PROBE_SPEC,
      image: { name: PROBE_ID, config: {} },
      netnsPath: await this.#mountNamespaces(firstHostId),
      firstHostId,
      mounts: [],
      ownMounts: SYSTEM_DIRS.filter((path) => existsSync(path))
        .map((path) => ({ type: "bind", source: path, destination: path, options: ["rbind"] })),
    });
    const path = this.#options.userNamespaces.namespaceFile(PROBE_ID);
    const config = inUserNamespace(spec, firstHostId === undefined ? undefined : { path, firstHostId });
    await Deno.writeTextFile(`${bundle}/config.json`, JSON.stringify(config));
    // The container's root must own these directories, because the runtime creates the mount points as that
    // user.
    await Deno.mkdir(`${bundle}/rootfs/etc`, { recursive: true });
    for (const path of ["rootfs", "rootfs/etc"]) {
      await Deno.chown(`${bundle}/${path}`, firstHostId ?? 0, firstHostId ?? 0);
    }
  }

  /**
   * Creates the same network and user namespaces that a workload's container would join. Returns the path of
   * the network namespace.
   */
  async #mountNamespaces(firstHostId: number | undefined): Promise<string> {
    const { userNamespaces, mountCalls } = this.#options;
    const dir = userNamespaces.mountDir(PROBE_ID);
    const netnsPath = `${dir}/netns`;
    using network = await mountCalls.createNetwork(
      firstHostId === undefined ? undefined : [{ inside: 0, outside: firstHostId, size: IDS_PER_CONTAINER }],
    );
    await Deno.mkdir(dir, { recursive: true, mode: 0o700 });
    await Deno.writeTextFile(netnsPath, "");
    mountCalls.bind(network.path, netnsPath);
    if (firstHostId !== undefined) userNamespaces.mountOwner(PROBE_ID, netnsPath);
    return netnsPath;
  }

  /**
   * Removes the probe container's processes, cgroups and mounts, including any that a killed agent has left.
   */
  async #clear(): Promise<void> {
    this.#options.userNamespaces.release(PROBE_ID);
    await killOrphanedProcesses(this.#options, PROBE_ID, { isOurs: true });
  }
}

/**
 * Returns the last line of a runtime's error output. If the line is in runc's log format, returns only the
 * message.
 */
function lastMessage(stderr: string): string {
  const line = stderr.trim().split("\n").at(-1)!;
  return (/ msg="(.*)"$/.exec(line)?.[1].replaceAll('\\"', '"') ?? line).slice(0, 500);
}
