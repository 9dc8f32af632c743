import { existsSync } from "node:fs";
import { DEFAULT_RUNTIME } from "../catalog/plans.ts";
import type { ContainerSpec } from "../engine.ts";
import { runCommand } from "../lib/command.ts";
import { HostSpecBuilder, type HostSpecBuilderOptions, inUserNamespace } from "../oci/mod.ts";
import { FIRST_HOST_ID, IDS_PER_CONTAINER } from "../userns/id_ranges.ts";
import type { MountCalls } from "../userns/mount_calls.ts";
import type { UserNamespaces } from "../userns/user_namespaces.ts";
import { TASK_TIMEOUT_MS } from "./task.ts";
import { endLostProcesses, type ProcessOwner } from "./lost_processes.ts";

/** Id of the container that {@linkcode ProbeContainer} runs; not a valid id of a workload. */
export const PROBE_ID = "runtime_probe";

/** Directories of the host that replace an image. The container runs the host's `true`. */
const SYSTEM_DIRS = ["/bin", "/lib", "/lib64", "/usr"];

const CONTAINER: ContainerSpec = {
  id: PROBE_ID,
  image: "",
  args: ["true"],
  env: [],
  milliCpus: 1_000,
  memoryBytes: 64 << 20,
  pidsLimit: 64,
  tty: false,
  stdin: false,
  hostname: "probe",
  runtime: { name: DEFAULT_RUNTIME, options: {} },
  labels: {},
};

/** Options of {@linkcode ProbeContainer}. `dir` is in the state directory. */
export interface ProbeContainerOptions
  extends ProcessOwner, Pick<HostSpecBuilderOptions, "dir" | "layerFiles"> {
  userNamespaces: Pick<UserNamespaces, "obstacle" | "mountDir" | "mountOwner" | "namespaceFile" | "release">;
  mountCalls: Pick<MountCalls, "bind" | "createNetwork">;
}

/**
 * A container with the spec of a workload that ends at once. It runs without containerd, an image or an address, so it writes nothing
 * to the data directory, and is visible to no client.
 */
export class ProbeContainer {
  readonly #options: ProbeContainerOptions;
  readonly #specs: HostSpecBuilder;

  constructor(options: ProbeContainerOptions) {
    this.#options = options;
    this.#specs = new HostSpecBuilder({ ...options, containerdNamespace: options.client.namespace });
  }

  /** Runs the container with the OCI runtime at the path `program`. Throws the reason if that fails. */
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

  /** The bundle is reused and never removed, because it contains mount points of the host's directories. */
  async #writeBundle(bundle: string): Promise<void> {
    const firstHostId = this.#options.userNamespaces.obstacle === undefined ? FIRST_HOST_ID : undefined;
    // The container's root must reach its root file system, so the builder must not create this directory.
    await Deno.mkdir(bundle, { recursive: true, mode: 0o711 });
    const { spec } = await this.#specs.build({
      container: CONTAINER,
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
    // The runtime creates the mount points as the container's root.
    await Deno.mkdir(`${bundle}/rootfs/etc`, { recursive: true });
    for (const path of ["rootfs", "rootfs/etc"]) {
      await Deno.chown(`${bundle}/${path}`, firstHostId ?? 0, firstHostId ?? 0);
    }
  }

  /** Creates namespaces like those that the container of a workload joins. Returns the path of the network namespace. */
  async #mountNamespaces(firstHostId: number | undefined): Promise<string> {
    const { userNamespaces, mountCalls } = this.#options;
    const dir = userNamespaces.mountDir(PROBE_ID), netnsPath = `${dir}/netns`;
    using network = await mountCalls.createNetwork(
      firstHostId === undefined ? undefined : [{ inside: 0, outside: firstHostId, size: IDS_PER_CONTAINER }],
    );
    await Deno.mkdir(dir, { recursive: true, mode: 0o700 });
    await Deno.writeTextFile(netnsPath, "");
    mountCalls.bind(network.path, netnsPath);
    if (firstHostId !== undefined) userNamespaces.mountOwner(PROBE_ID, netnsPath);
    return netnsPath;
  }

  /** Removes processes, cgroups and mounts of the container, including those that a killed agent has left. */
  async #clear(): Promise<void> {
    this.#options.userNamespaces.release(PROBE_ID);
    await endLostProcesses(this.#options, PROBE_ID, { isOurs: true });
  }
}

/** Returns the last line of a runtime's error output. Of a line in runc's log format, returns only the message. */
function lastMessage(stderr: string): string {
  const line = stderr.trim().split("\n").at(-1)!;
  return (/ msg="(.*)"$/.exec(line)?.[1].replaceAll('\\"', '"') ?? line).slice(0, 500);
}
