import { Allowlist } from "../runtime/access/allowlist.ts";
import { Ballast } from "../runtime/machine/ballast.ts";
import { WatchdogFence } from "../runtime/container/fence.ts";
import { moveToCgroup, shimCgroup } from "../runtime/containerd/shim_cgroup.ts";
import { TimeSlices } from "../runtime/deno/time_slices.ts";
import { returnFreeMemory } from "../runtime/deno/free_memory.ts";
import { dockerConfigCredentials, dockerConfigFile, type ImageStore } from "../runtime/image/mod.ts";
import { AbortScope } from "../runtime/lib/async.ts";
import { exists } from "../runtime/lib/files.ts";
import { type Log, onFailure } from "../runtime/lib/log.ts";
import { SHUTDOWN_FLUSH_MS } from "../runtime/mirror/contract.ts";
import { NodeMemory } from "../runtime/memory/mod.ts";
import { QemuBlockStore } from "../runtime/mirror/mod.ts";
import { imageStore, type OpenImagesOptions, openRuntime } from "../runtime/mod.ts";
import { parseSubnet } from "../runtime/network/subnet.ts";
import { KernelTunnel } from "../runtime/network/tunnel/mod.ts";
import { openFilesLimit } from "../runtime/oci/spec.ts";
import { FORMATS } from "../runtime/lib/formats.ts";
import { enableListenerMigration, raiseKernelLimits } from "../runtime/machine/kernel_limits.ts";
import { findFloatingLeftovers, hasContainers, removeSubnet } from "../runtime/machine/host_leftovers.ts";
import { VOLUMES_DIR, VolumeStore } from "../runtime/volumes/mod.ts";
import { loadToken, TOKEN_FILE } from "./api/token.ts";
import { IDENTITY_FILE, LiveIdentity } from "./trust/beacon/identity_file.ts";
import { DOMAIN_NETWORK } from "./network/certificates/domain_check.ts";
import type { AgentConfig } from "./config.ts";
import { followResolvers } from "./network/discovery/node_resolvers.ts";
import { checkIngress, newIngress } from "./network/ingress/first_use.ts";
import type { Images } from "./storage/images/images.ts";
import { WriteLossLog } from "./storage/volumes/write_loss_log.ts";
import { lockAgent } from "./node/agent_lock.ts";
import { markDataFormat } from "./node/data_format.ts";
import { FirewallPorts } from "./node/firewall_ports.ts";
import { collectPeriodically } from "./node/garbage.ts";
import { openKeys } from "./node/keys.ts";
import { type RunningNode, startNode } from "./node/mod.ts";
import { refuseOutdatedPeers } from "./node/outdated_peers.ts";
import { agentPorts } from "./spec/host/agent_ports.ts";
import { AccessLogFile } from "./proxy/mod.ts";
import { stopProxies } from "./proxy/process/child.ts";
import { ProxyClient } from "./proxy/process/client.ts";
import { classifyRoutes } from "./cluster/subnets/core/ranges.ts";
import { hostRoutes } from "./cluster/subnets/host_routes.ts";
import {
  checkSubnetSettings,
  type MachineSubnets,
  machineSubnets,
  OwnSubnet,
  subnetsInUse,
} from "./cluster/subnets/own_subnet.ts";
import { shutDownUnattended } from "./workloads/shutdown.ts";
import { SECRETS_FILE } from "./cluster/members/cluster_secrets.ts";
import { eraseIfRemoved, eraseVariablesIfRemoved } from "./node/erasure.ts";
import { refuseRemoved } from "./cluster/members/removal_mark.ts";

export { BUILD_CHECKS } from "./node/build_checks.ts";

/** Methods of {@linkcode ImageStore} that the agent uses. */
type NodeImages = Images & Pick<ImageStore, "ensure"> & AsyncDisposable;

/** Options of {@linkcode runAgent} and {@linkcode openAgent} besides the configuration. */
export interface AgentOptions {
  /** Aborting this signal stops the agent. */
  signal: AbortSignal;
  log: Log;
  version: string;
  /** Registers a listener for reload requests (SIGHUP). Returns a function that removes the listener. */
  onReload?: (listener: () => void) => () => void;
  /** Called once the agent is serving and knows whether it can start containers. Only used by `runAgent`. */
  onReady?: () => Promise<void>;
  /**
   * Called at startup and after each change with the reason why this node cannot start containers, or with
   * undefined if it can.
   */
  onRuntimeResult?: (failure: string | undefined) => void;
  /**
   * Called if the node has joined a cluster although some of its ports are closed. Each text describes an
   * effect and its remedy.
   */
  onJoinWarnings?: (texts: readonly string[]) => void;
  /**
   * Returns whether `signal` has aborted because the machine is shutting down, in which case the workloads
   * are stopped too. Only used by `runAgent`.
   */
  isMachineStopping?: () => Promise<boolean>;
  /**
   * Whether the agent runs as a systemd service. If so, containerd and its shims must be moved out of the
   * service's cgroup.
   */
  isService?: boolean;
  /**
   * Called when the agent must stop, because the node has left the cluster or lost a name conflict. Only used
   * by `openAgent`.
   */
  stop?: () => void;
  /** Called when the agent must be restarted, because the node has a new subnet. Only used by `openAgent`. */
  restart?: () => void;
  /** Creates the image store; replaced in tests. */
  openImages?: (parts: OpenImagesOptions) => Promise<NodeImages>;
}

/**
 * Runs an agent until `signal` aborts or the node leaves the cluster. The agent's containers keep running
 * afterwards, unless the machine is shutting down. Throws if the agent cannot start.
 */
export async function runAgent(config: AgentConfig, options: AgentOptions): Promise<void> {
  // Give this thread scheduling priority over the programs that it starts, because it renews leases, votes
  // and responds to probes.
  const slices = new TimeSlices();
  slices.prefer();
  try {
    let { onReady } = options;
    while (await runOnce(config, { ...options, onReady }) === "restart") onReady = undefined;
  } catch (error) {
    // An abort during startup is not an error.
    if (!options.signal.aborted) throw error;
    options.log.debug("the agent was stopped while it was starting", { error: String(error) });
  }
}

/** Runs an agent until it must stop, or must restart with another subnet. */
async function runOnce(config: AgentConfig, options: AgentOptions): Promise<"stop" | "restart"> {
  const { signal } = options;
  const end = Promise.withResolvers<"stop" | "restart">();
  const stop = () => end.resolve("stop");
  const checked = Promise.withResolvers<void>();
  await using agent = await openAgent(config, {
    ...options,
    stop,
    restart: () => end.resolve("restart"),
    onRuntimeResult(failure) {
      options.onRuntimeResult?.(failure);
      checked.resolve();
    },
  });
  if (signal.aborted) stop();
  signal.addEventListener("abort", stop, { once: true });
  await Promise.race([checked.promise, end.promise]);
  await options.onReady?.();
  // Not earlier, because `upgrade` restores the previous version after a failed start only if the format is unchanged.
  await markDataFormat(config.dataDir, FORMATS.data).catch(
    onFailure(options.log).warn("cannot raise the format of the data directory"),
  );
  using _trimming = returnFreeMemory();
  if (await end.promise === "restart") {
    signal.removeEventListener("abort", stop);
    await agent.endWorkloads();
    return signal.aborted ? "stop" : "restart";
  }
  if (await options.isMachineStopping?.()) {
    options.log.info("the machine is shutting down, stopping the workloads");
    await agent.shutDown();
  }
  return "stop";
}

/**
 * Starts an agent. Disposing of the returned node stops the agent, but leaves the containers and the proxy
 * running.
 */
export async function openAgent(config: AgentConfig, options: AgentOptions): Promise<RunningNode> {
  const { signal, log, version, onReload = () => () => {}, stop = () => {}, restart = () => {} } = options;
  const { dataDir, stateDir, containerdNamespace } = config;
  await using stack = new AsyncDisposableStack();
  // Both erasures also run at a start, in case the agent was killed after the removal.
  stack.defer(() => eraseVariablesIfRemoved(config, log));
  await eraseIfRemoved(dataDir, log);
  refuseRemoved(dataDir);
  await checkNewIngress(config);
  // containerd inherits this umask. With a stricter one, only root could enter the root directories of containers.
  Deno.umask(0o022);
  // Lock the agent's directories first and release them last, because everything below uses them.
  stack.use(await lockAgent(config));
  const ballast = stack.use(await Ballast.open(dataDir, { reserve: config.diskReserve, log }));
  await markDataFormat(dataDir);
  const allRoutes = await hostRoutes();
  const routes = classifyRoutes(allRoutes);
  await checkSubnetSettings(config, allRoutes);
  const token = config.insecure ? undefined : config.token ?? await loadToken(dataDir);
  const identity = await LiveIdentity.open(config.identityFile ?? `${dataDir}/${IDENTITY_FILE}`);
  const keys = await openKeys(config, { identity, ...routes, log, signal });
  // Up to here, the agent has changed nothing that an earlier release uses, so the node can still go back to it.
  await refuseOutdatedPeers(dataDir, { identity, keys, log, signal });
  await enableListenerMigration().catch(
    onFailure(log).warn("connections that arrive during an upgrade or a change of certificates may be reset"),
  );
  if (options.isService) {
    await raiseKernelLimits().catch(onFailure(log).warn("cannot raise the kernel's limits"));
  }
  if (keys.enrolment?.warnings.length) options.onJoinWarnings?.(keys.enrolment.warnings);
  const ownSubnet = await OwnSubnet.open(config, { ...routes, assigned: keys.enrolment?.subnet });
  const { cidr: subnet, virtualNetwork } = ownSubnet;
  await leaveFormerSubnet(config, { ...options, ownSubnet });
  const cgroup = options.isService ? shimCgroup(containerdNamespace) : undefined;
  const own: { node?: RunningNode; access?: FirewallPorts } = {};
  const accessLog = config.accessLog && stack.use(new AccessLogFile(config.accessLog.file, { log }));
  const proxy = stack.use(
    new ProxyClient({
      stateDir,
      fixed: { ...proxySettings(config), nameServer: parseSubnet(subnet).gateway },
      tls: config.proxyTls,
      onAccess: (lines) => accessLog?.write(lines),
      onStale: ({ node }) => void own.node?.cluster.states.fetch({ nodeId: node }),
      onPorts: (ports) => own.access?.proxyListens(ports),
      detach: cgroup === undefined ? undefined : (pid) => moveToCgroup(pid, cgroup),
      log,
    }),
  );
  proxy.open().catch(() => {}); // Start the proxy while the container runtime is being opened. Ignore an error here, because `await proxy.open()` below throws it again.
  const { engine, images, networks, attachments, check: runtimeCheck, processes, watchResolvers } = stack.use(
    await openRuntime<NodeImages>({
      ...runtimeSettings(config, machineSubnets(ownSubnet.stored)),
      virtualNetwork,
      diskReserve: config.diskReserve,
      isService: options.isService,
      log,
      ...options.openImages && { openImages: options.openImages },
    }, signal),
  );
  stack.use(new NodeMemory(containerdNamespace).limitContainers(log));
  await proxy.open();
  stack.use(followResolvers(proxy, { dns: config.dns, log }));
  runtimeCheck.start(options.onRuntimeResult);
  const access = own.access = new FirewallPorts({ networks, agentPorts: agentPorts(config), log });
  stack.use(access.follow(new Allowlist({ dataDir })));
  const fence = new WatchdogFence({ stateDir, containerdNamespace, cgroup });
  const tunnel = stack.use(new KernelTunnel({ table: networks.table("tunnel"), cgroup, log }));
  const afterNode = stack.use(new AsyncDisposableStack());
  const node = stack.use(
    await startNode(
      config,
      {
        engine,
        runtimeCheck,
        processes,
        images,
        fence,
        workerFence: new WatchdogFence({ stateDir, containerdNamespace, cgroup, name: "worker-fence" }),
        blocks: stack.use(new QemuBlockStore({ stateDir, cgroup, diskReserve: config.diskReserve, log })),
        proxy,
        networks,
        attachments,
        tunnel,
        sleepGates: networks.sleepGates,
        ballast,
        identity,
        keys,
        ownSubnet,
        scheduleClock: Date.now,
        domainNetwork: DOMAIN_NETWORK,
        token,
        version,
        stop() {
          proxy.endWithAgent();
          stop();
        },
        restart,
        crash() {
          proxy.kill();
          Deno.kill(Deno.pid, "SIGKILL");
        },
        log,
        onReload,
      },
      signal,
    ),
  );
  const { membership } = node.cluster;
  const membersAre = () => {
    proxy.setAlone(membership.participants().size <= 1 && node.knownHosts().length === 0);
    access.membersAre(
      [...membership.participants().values()],
      [...node.knownHosts(), ...config.entry?.addresses ?? []],
    );
  };
  stack.defer(membership.listen({ members: membersAre }));
  membersAre();
  stack.use(watchResolvers());
  // At shutdown, stop the periodic garbage collection first, but wait for it to finish only after the node
  // has closed. The node's background work would slow down the collection's last step.
  afterNode.defer(stack.use(collectPeriodically(engine, log)).stop);
  if (config.insecure) log.warn("the API requires no token: every client that reaches it controls this node");
  log.info("ready", {
    node: identity.nodeId,
    api: node.apiAddress,
    http: node.httpAddress,
    subnet,
    subnetPool: node.subnets.pool,
    virtualNetwork,
    ...(!config.insecure && config.token === undefined && { tokenFile: `${dataDir}/${TOKEN_FILE}` }),
  });
  const owned = stack.move();
  return {
    ...node,
    shutDown() {
      proxy.endWithAgent();
      return node.shutDown();
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

/**
 * Stops the workloads and the proxy that an earlier agent left running, as in a shutdown of the machine. The
 * next agent starts them again. Throws if an agent is running, or if containerd cannot be started.
 */
export async function stopLeftWorkloads(config: AgentConfig, log: Log): Promise<void> {
  using _lock = await lockAgent(config);
  const writeLosses = await WriteLossLog.open(config, log);
  try {
    for (const address of await findFloatingLeftovers(config.entry?.addresses ?? [])) await address.remove();
    await stopProxies(config.stateDir);
    await endProcesses(config, { log });
  } finally {
    await endMirrorDaemons(config, { writeLosses, log });
  }
  await writeLosses.noteShutdown();
}

/**
 * Flushes and unmounts the mirrored volumes that an earlier agent left mounted, and stops the QEMU storage
 * daemons that serve their disk images.
 */
async function endMirrorDaemons(
  { dataDir, stateDir }: AgentConfig,
  { writeLosses, log }: { writeLosses: WriteLossLog; log: Log },
): Promise<void> {
  using blocks = new QemuBlockStore({ stateDir, log });
  using deadline = new AbortScope([], { timeoutMs: SHUTDOWN_FLUSH_MS });
  await Promise.all((await blocks.active()).map(async (id) => {
    if (await blocks.end(id, deadline.signal) === "flushed") return;
    const volumes = await new VolumeStore(`${dataDir}/${VOLUMES_DIR}`).list();
    const copy = volumes.find(({ copy }) => copy?.id === id)?.copy;
    if (copy !== undefined) await writeLosses.noteForcedUnmount(copy.volumeId);
  }));
}

/**
 * Throws if the node is configured with a new floating address or ingress command that cannot work. Changes
 * nothing.
 */
async function checkNewIngress({ entry, dataDir, cluster }: AgentConfig): Promise<void> {
  if (entry === undefined) return;
  // If this node is in a cluster, another member may legitimately hold the floating IP address already. The
  // agent cannot tell before it has received the members' states, so it then checks for an address conflict
  // later, when the ingress starts.
  const hasCluster = cluster.joins.length > 0 || await exists(`${dataDir}/${SECRETS_FILE}`);
  await checkIngress(await newIngress(entry, dataDir), { mayBeHeld: () => hasCluster });
}

/**
 * If the node has a new subnet, stops the processes of its workloads and removes the previous subnet from the
 * machine.
 */
async function leaveFormerSubnet(
  config: AgentConfig,
  options: AgentOptions & { ownSubnet: OwnSubnet },
): Promise<void> {
  const { ownSubnet, log } = options;
  const { cidr, former } = ownSubnet;
  if (former === undefined) return;
  log.warn("restarting the workloads, because this node has a new subnet", {
    subnet: cidr,
    former: former.cidr,
    reason: former.reason,
  });
  await endProcesses(config, options);
  await removeSubnet({ dataDir: config.dataDir, ...machineSubnets(former) });
  await ownSubnet.forgetFormer();
}

async function endProcesses(
  config: AgentConfig,
  { isService, log }: Pick<AgentOptions, "isService" | "log">,
): Promise<void> {
  if (!await hasContainers(config.containerdNamespace)) return;
  await using runtime = await openRuntime({
    ...runtimeSettings(config, await subnetsInUse(config)),
    isService,
    log,
  });
  await shutDownUnattended(runtime.engine, log);
}

function runtimeSettings(config: AgentConfig, subnets: MachineSubnets) {
  const logLimits = { maxBytes: config.logMaxBytes, maxFiles: config.logMaxFiles };
  const openImages = imageStore({
    mirrors: {},
    insecureRegistries: config.insecureRegistries,
    diskReserve: config.diskReserve,
    credentials: dockerConfigCredentials(dockerConfigFile()),
  });
  return { ...config, ...subnets, proxyHosts: config.proxyBindHosts, logLimits, openImages };
}

/**
 * Returns the default number of proxy workers. Each worker has its own heap, and a second worker gains little
 * on a machine with up to four CPUs.
 */
function defaultProxyWorkers(): number {
  const cpus = navigator.hardwareConcurrency;
  return cpus <= 4 ? 1 : cpus;
}

function proxySettings(config: AgentConfig) {
  return {
    bindHosts: config.proxyBindHosts,
    // The agent chooses the number of workers, because the proxy cannot read the limits of its cgroup.
    workers: config.proxyWorkers || defaultProxyWorkers(),
    accessLog: config.accessLog && { hasQueries: config.accessLog.hasQueries },
    // Tell the proxy how many files it may open, using this process's limit. Deno has already raised that
    // from the soft limit to the hard limit.
    openFiles: openFilesLimit(Deno.readTextFileSync("/proc/self/limits")),
  };
}
