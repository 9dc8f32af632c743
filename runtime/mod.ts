/**
 * The container runtime of a node. `openRuntime` combines containerd, images, networks, volumes and streams
 * into one engine. The agent uses the engine through the interface in `engine.ts`, which `container/`
 * implements. Nothing in this directory knows about workloads or other nodes.
 *
 * Each directory imports only from those below it. `engine.ts` stands directly above `contract/`.
 *
 * - machine/: prepares the machine, and removes what an agent has left on it
 * - container/: creates, restarts and removes containers, and copies their files
 * - sandbox/: the helper, which runs commands and moves files inside a sandbox
 * - memory/: the memory of all containers, and out-of-memory kills
 * - catalog/: the OCI runtimes that a workload can select
 * - vm/: microVMs
 * - network/: the host's network and firewall, and the containers' attachments to it
 * - mirror/: the data path of mirrored volumes
 * - managed_directories/: moves host directories into volumes, and back
 * - volumes/: volumes, and everything else that containers mount
 * - image/: pulls, loads and stores images
 * - io/: logs, exec and attach
 * - userns/: user namespaces
 * - oci/: a container's OCI runtime spec
 * - containerd/: containerd's client, and the private containerd
 * - contract/: the types that `engine.ts` shares with its implementation
 * - access/: the paths, devices and addresses that workloads may access
 * - trees/: opens files in directory trees that a workload can change
 * - kernel/: processes, cgroups and disk levels, as the kernel reports them
 * - http2/: an HTTP/2 connection for calls to containerd and to agents
 * - deno/: workarounds for Deno
 * - lib/: helpers for the whole repository
 */

import { RuntimeCatalog, searchPath } from "./catalog/mod.ts";
import type { EngineContext, Images } from "./container/context.ts";
import { ContainerdEngine } from "./container/mod.ts";
import { OwnDisks } from "./container/own_disks.ts";
import { watchResolvers } from "./container/resolver_watch.ts";
import { ProbeContainer, RuntimeCheck } from "./container/runtime_check.ts";
import { ContainerdClient } from "./containerd/client.ts";
import { type ContainerdInfo, ContainerdSupervisor } from "./containerd/mod.ts";
import { shimCgroup } from "./containerd/shim_cgroup.ts";
import type { LogLimits } from "./contract/logs.ts";
import { TimeSlices } from "./deno/time_slices.ts";
import type { ContainerEngine } from "./engine.ts";
import type { Attachments } from "./network/attachments.ts";
import type { HostNetwork } from "./network/host_network.ts";
import { TmpfsVolumes } from "./volumes/tmpfs_volumes.ts";
import { Shares } from "./volumes/shares.ts";
import { DockerSockets } from "./volumes/docker_sockets.ts";
import { RamFiles } from "./volumes/ram_files.ts";
import { ImageStore, type ImageStoreOptions } from "./image/mod.ts";
import { decodeRecord } from "./container/record.ts";
import { resolveContainerUser } from "./io/process_spec.ts";
import { ContainerIo } from "./io/mod.ts";
import { requireLogWriter } from "./io/output/log_writer.ts";
import { allDone } from "./lib/async.ts";
import type { Log } from "./lib/log.ts";
import { containerNetworks, type ContainerNetworksOptions } from "./network/mod.ts";
import { requireMemoryCgroup } from "./oci/cgroup.ts";
import { LayerFiles } from "./oci/layer_files.ts";
import { HostSpecBuilder } from "./oci/mod.ts";
import { UserNamespaces } from "./userns/mod.ts";
import { MountCalls } from "./userns/mount_calls.ts";
import { VmHost } from "./vm/host.ts";
import { VirtualMachines } from "./vm/mod.ts";
import { DEFAULT_VM_SETTINGS, type VmSettings } from "./vm/selection.ts";
import { ContainerMounts } from "./volumes/container_mounts.ts";
import { DirectoryMounts } from "./volumes/directory_mounts.ts";
import { VOLUMES_DIR, VolumeStore } from "./volumes/mod.ts";
import { Allowlist } from "./access/allowlist.ts";
import { type RuntimeProcesses, runtimeProcesses } from "./container/runtime_processes.ts";

export interface RuntimeOptions<I extends Images & AsyncDisposable> {
  /** Absolute path of the directory for persistent data: images, logs, network records, and a private containerd's data. */
  dataDir: string;
  /** Absolute path of the directory for ephemeral data: sockets, FIFOs and runtime state. */
  stateDir: string;
  /** Address of containerd's socket. If no containerd responds there, a private one is started. */
  containerdSocket: string;
  containerdNamespace: string;
  /**
   * Whether the agent runs as a systemd service. If so, a private containerd and its shims must leave the
   * service's cgroup. False by default.
   */
  isService?: boolean;
  /** Directories with CNI plugins. */
  cniPath: readonly string[];
  /** Subnet of the containers, IPv4 CIDR. */
  subnet: string;
  /** Additional container subnets of this node; none if absent. */
  furtherSubnets?: readonly string[];
  /**
   * Network from which virtual addresses are allocated, as an IPv4 CIDR. If absent, the default network is
   * used.
   */
  virtualNetwork?: string;
  /** Default name servers of containers. If empty or absent, the host's name servers are used. */
  dns?: readonly string[];
  /** Directories of Container Device Interface (CDI) specifications; the standard ones by default. */
  cdiDirs?: readonly string[];
  /** Host addresses at which containers can reach the proxy. All addresses if absent, or if one is `::` or `0.0.0.0`. */
  proxyHosts?: readonly string[];
  /** Whether to run containers in user namespaces, on machines that support them; true by default. */
  hasUserNamespaces?: boolean;
  /** Host paths that containers can mount, in addition to the paths in the {@linkcode Allowlist} file. */
  allowedMounts?: readonly string[];
  /**
   * Fraction of the disk that must stay free when a file system is allocated for a container with a disk
   * limit; zero by default.
   */
  diskReserve?: number;
  /** Settings for virtual machines; {@linkcode DEFAULT_VM_SETTINGS} by default. */
  vm?: VmSettings;
  logLimits: LogLimits;
  log: Log;
  /**
   * Creates the image store for the containerd that the runtime uses; see {@linkcode imageStore}. The store is disposed with the
   * runtime.
   */
  openImages: (options: OpenImagesOptions) => I | Promise<I>;
  /** Search path for programs, in the format of PATH; this process's PATH by default. */
  path?: string;
  /** Replacements for the functions that change the host's network; for tests. */
  network?: Pick<ContainerNetworksOptions, "run" | "writeSysctl">;
  /** Test hook that is called before each step of an operation. If it throws, the step fails. */
  observe?: EngineContext["observe"];
}

export interface OpenImagesOptions {
  client: ContainerdClient;
  snapshotter: string;
  signal?: AbortSignal;
}

/** A node's runtime. Disposing it does not stop containers. */
export interface Runtime<I extends Images & AsyncDisposable> extends AsyncDisposable {
  readonly engine: ContainerEngine;
  readonly images: I;
  readonly networks: HostNetwork;
  readonly attachments: Attachments;
  readonly io: ContainerIo;
  readonly containerd: ContainerdInfo;
  /** Health check that tests whether containers can be started. The caller must start the check. */
  readonly check: RuntimeCheck;
  readonly processes: RuntimeProcesses;
  /**
   * Keeps each container's resolv.conf in sync with the host's, until the result is disposed. Starts by
   * updating every container.
   */
  watchResolvers(): AsyncDisposable;
}

/**
 * Finds or starts containerd, creates a {@linkcode ContainerEngine} on it, and adopts the containers that an earlier agent left
 * running. Does not collect garbage; this is up to the caller. Throws RuntimeError.
 */
export async function openRuntime<I extends Images & AsyncDisposable>(
  options: RuntimeOptions<I>,
  signal?: AbortSignal,
): Promise<Runtime<I>> {
  const { dataDir, stateDir, containerdNamespace, vm = DEFAULT_VM_SETTINGS, log } = options;
  await using stack = new AsyncDisposableStack();
  const directories = searchPath(options.path ?? Deno.env.get("PATH"));
  const cgroup = options.isService ? shimCgroup(containerdNamespace) : undefined;
  const supervisor = stack.use(
    new ContainerdSupervisor({
      socket: options.containerdSocket,
      namespace: containerdNamespace,
      dataDir,
      stateDir,
      cgroup,
      path: directories.join(":"),
      log,
    }),
  );
  const layerFiles = new LayerFiles();
  const mountCalls = new MountCalls();
  const { host: networks, attachments } = containerNetworks({
    dataDir,
    subnet: options.subnet,
    furtherSubnets: options.furtherSubnets,
    virtualNetwork: options.virtualNetwork,
    cniPath: options.cniPath,
    proxyHosts: options.proxyHosts,
    mounts: mountCalls,
    log,
    ...options.network,
  });
  // Start containerd and set up the host's network concurrently, because both mostly wait for other
  // processes.
  const [containerd] = await allDone([supervisor.start(signal), networks.ensureHost(signal)]);
  const { socket, snapshotter } = containerd;
  const client = stack.use(new ContainerdClient({ socket, namespace: containerdNamespace }));
  const images = stack.use(await options.openImages({ client, snapshotter, signal }));
  const volumes = new VolumeStore(`${dataDir}/${VOLUMES_DIR}`);
  const userNamespaces = new UserNamespaces(stateDir, mountCalls);
  if (options.hasUserNamespaces ?? true) {
    await userNamespaces.enable(containerd.snapshotsDir, { log, signal });
  }
  stack.use(networks.watch());
  stack.use(attachments.prepare({ hasUserNamespace: userNamespaces.obstacle === undefined }));
  const ownDisks = new OwnDisks(stateDir, {
    reserve: options.diskReserve ?? 0,
    reclaim: images.reclaim,
    log,
  });
  const io = stack.use(
    new ContainerIo({
      client,
      logDir: `${dataDir}/logs`,
      endedLogDir: `${dataDir}/ended-logs`,
      linkDir: `${dataDir}/named-logs`,
      stateDir: `${stateDir}/io`,
      cgroup,
      limits: options.logLimits,
      resolveUser: (id, user, userSignal) =>
        resolveContainerUser(client, id, {
          user,
          layerFiles,
          rootOf: (snapshot) => ownDisks.rootOf(id, snapshot),
          groupsOf: (container) => decodeRecord(container)?.options.groups,
          signal: userSignal,
        }),
      log,
    }),
  );
  await io.start();
  const runtimeStateRoot = `${stateDir}/runtimes`;
  // Keep the files of the OCI runtime catalog in the data directory, because the state directory is ephemeral
  // and may be mounted with `noexec`.
  const runtimes = new RuntimeCatalog({
    dir: `${dataDir}/runtimes`,
    stateRoot: runtimeStateRoot,
    searchPath: directories,
    vmHost: new VmHost({ dataDir, searchPath: directories, settings: vm }),
  });
  const { dns, cdiDirs } = options;
  const specs = new HostSpecBuilder({
    dir: `${dataDir}/containers`,
    containerdNamespace,
    layerFiles,
    dns,
    cdiDirs,
  });
  const probe = new ProbeContainer({
    dir: `${stateDir}/probe`,
    client,
    runtimeStateRoot,
    layerFiles,
    userNamespaces,
    mountCalls,
  });
  const check = stack.use(
    new RuntimeCheck({
      findProgram: () => runtimes.defaultProgram(),
      async checkMachine(signal) {
        await requireMemoryCgroup(await Deno.readTextFile("/proc/self/mountinfo"));
        requireLogWriter();
        await attachments.checkPlugin(signal);
      },
      probe: (...run) => probe.run(...run),
      log,
    }),
  );
  const directoryMounts = new DirectoryMounts({
    allowlist: new Allowlist(options),
    volumesDir: volumes.dir,
    calls: mountCalls,
  });
  const dockerSockets = stack.use(new DockerSockets(stateDir, mountCalls));
  await dockerSockets.adopt(log);
  const engine = stack.use(
    new ContainerdEngine({
      client,
      snapshotter,
      images,
      network: attachments,
      runtimes,
      vms: new VirtualMachines({
        stateDir,
        dataDir,
        diskReserve: options.diskReserve,
        reclaim: images.reclaim,
        bootTimeoutMs: vm.bootTimeoutMs,
        calls: mountCalls,
      }),
      runtimeStateRoot,
      specs,
      io,
      mounts: new ContainerMounts(volumes, { layerFiles, folders: directoryMounts }),
      folders: directoryMounts,
      ownDisks,
      dataDir,
      userNamespaces,
      shares: new Shares(stateDir, layerFiles),
      tmpfsVolumes: new TmpfsVolumes(stateDir),
      dockerSockets,
      ramFiles: new RamFiles(stateDir, mountCalls),
      timeSlices: new TimeSlices(),
      log,
      isPrivate: containerd.isPrivate,
      onRuntimeFailure: () => check.repeat(),
      observe: options.observe,
    }),
  );
  await io.adopt(await engine.list());
  const owned = stack.move();
  return {
    engine,
    images,
    networks,
    attachments,
    io,
    containerd,
    check,
    processes: runtimeProcesses(supervisor, { engine, namespace: containerdNamespace }),
    watchResolvers: () => watchResolvers((host, signal) => engine.renewResolvers(host, signal), log),
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

/**
 * Returns a factory for {@linkcode RuntimeOptions.openImages}. It creates an {@linkcode ImageStore}, which supports registries and
 * archives.
 */
export function imageStore(
  options: Omit<ImageStoreOptions, "client" | "snapshotter">,
): (options: OpenImagesOptions) => Promise<ImageStore> {
  return async ({ client, snapshotter, signal }) => {
    const store = new ImageStore({ ...options, client, snapshotter });
    try {
      await store.start(signal);
    } catch (error) {
      await store[Symbol.asyncDispose]();
      throw error;
    }
    return store;
  };
}
