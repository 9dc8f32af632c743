/**
 * A node is a list of features: this file opens them one after the other, and gives each what it needs from those before it.
 * To add a feature, add one `add(openX({ … }))` below; its services, access rules and metrics come with it.
 * cluster_gossip.ts passes what gossip hears to the features, and cluster_effects.ts what the cluster's core decides.
 */

import type { Ballast } from "../../runtime/ballast.ts";
import type { Fence } from "../../runtime/container/fence.ts";
import type { RuntimeCheck } from "../../runtime/container/runtime_check.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import type { HeldSpace } from "../../runtime/held_space.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { BlockStore } from "../../runtime/mirror/contract.ts";
import type { ContainerNetworks } from "../../runtime/network/mod.ts";
import type { Tunnel } from "../../runtime/network/tunnel/contract.ts";
import { openAdmin } from "../operations/admin/mod.ts";
import { openAlerts } from "../operations/alerts/mod.ts";
import { AuditLog } from "../api/audit/audit_log.ts";
import { serveAudit } from "../api/audit/mod.ts";
import { recordPeerCalls } from "../api/audit/record_calls.ts";
import { type Api, openApi } from "../api/mod.ts";
import { openTokens } from "../api/tokens/mod.ts";
import { Certificates } from "../network/certificates/mod.ts";
import { AppStore } from "../scheduling/apps/app_store.ts";
import { openApps } from "../scheduling/apps/mod.ts";
import { BackupRecords } from "../storage/backups/backup_records.ts";
import { type NodeBackups, openBackups, openBackupStorage } from "../storage/backups/mod.ts";
import type { RotatableIdentity } from "../trust/beacon/identity_file.ts";
import { openBeacon } from "../trust/beacon/mod.ts";
import { IdentitySigner } from "../trust/beacon/signatures.ts";
import { SignedCalls } from "../trust/beacon/signed_calls.ts";
import type { DomainNetwork } from "../network/certificates/domain_check.ts";
import { type Cluster, openCluster } from "../cluster/state/mod.ts";
import { RequestRecords } from "../cluster/state/request_records.ts";
import type { AgentConfig, HostPort } from "../config.ts";
import { openDiscovery } from "../network/discovery/mod.ts";
import type { NameServer } from "../network/discovery/name_server.ts";
import { openForwarding } from "../scheduling/forwarding/mod.ts";
import { ImageRecords } from "../storage/images/image_records.ts";
import type { Images } from "../storage/images/images.ts";
import { shareImages } from "../storage/images/mod.ts";
import { pinIfPrivileged } from "../storage/images/privileged_images.ts";
import { openLoss } from "../operations/loss/mod.ts";
import { refuseClone } from "../cluster/members/clone_mark.ts";
import type { NodeKeys } from "../cluster/members/mod.ts";
import { openCopyFiles, openMirrors } from "../storage/mirrors/mod.ts";
import { openMonitoring } from "../operations/monitoring/mod.ts";
import { openMoves, openTransfers } from "../scheduling/moves/mod.ts";
import { openOffsite } from "../operations/offsite/mod.ts";
import { type PeerNetwork, serveInstance } from "../cluster/peer/mod.ts";
import { openPlacement, ownCandidate } from "../scheduling/placement/mod.ts";
import { isAliveVoter, VolumeMembers } from "../storage/volumes/volume_members.ts";
import type { Candidate } from "../trust/policy/candidates.ts";
import { openPolicies } from "../trust/policy/mod.ts";
import { openPorts } from "../network/ports/mod.ts";
import { openProofs } from "../trust/proof/mod.ts";
import type { Proxy } from "../proxy/types.ts";
import { serveRecords } from "../cluster/records/mod.ts";
import type { RecordStore } from "../cluster/records/records.ts";
import type { Feature } from "../rpc/mod.ts";
import { openRunVotes, openSchedules } from "../scheduling/cron/mod.ts";
import { ScheduleRecords } from "../scheduling/cron/schedule_records.ts";
import { openSecrets } from "../cluster/secrets/mod.ts";
import { WorkloadSecrets } from "../cluster/secrets/workload_secrets.ts";
import { Subnets } from "../cluster/subnets/mod.ts";
import type { OwnSubnet } from "../cluster/subnets/own_subnet.ts";
import { NodeTunnel } from "../network/tunnel/mod.ts";
import { openRegisters, openVolumes, serveVolumes } from "../storage/volumes/mod.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import { openWorkloads } from "../workloads/mod.ts";
import { NodeAddresses } from "./addresses.ts";
import { ClusterEffects } from "./cluster_effects.ts";
import { forwardWorkloadEvents, receiveGossip } from "./cluster_gossip.ts";
import { GARBAGE_INTERVAL_MS } from "./garbage.ts";
import { requiredImages, secretUsers } from "../scheduling/in_use.ts";
import { CLUSTER_DIR, followGossip, openMember, sayHowToJoin } from "./member.ts";
import { AgentMetrics } from "./metrics.ts";

/** What a node needs from its machine. agent.ts passes the real ones, tests pass fakes. */
export interface NodeOptions {
  engine: ContainerEngine;
  /** Result of the check whether the engine can start containers. */
  runtimeCheck: Readonly<Pick<RuntimeCheck, "failure" | "hasResult">>;
  images: Images;
  /** Ends workloads whose volumes have lost their lease. */
  fence: Fence;
  /** Data path of mirrored volumes. */
  blocks: BlockStore;
  proxy: Proxy;
  /** Container network, on which the private networks of workloads are based. */
  networks: Pick<
    ContainerNetworks,
    "gateway" | "guardConnections" | "ports" | "resetConnections" | "setPrivateNetworks"
  >;
  /** Absent for nodes that share one network, as in one process. */
  tunnel?: Tunnel;
  nameServer: Pick<NameServer, "resolveBy">;
  sleepGates: Pick<ContainerNetworks["sleepGates"], "open" | "start">;
  /** Disk space for the time when the disk is full. */
  ballast: Pick<Ballast, "isFull" | "makeRoom" | "requireRoom">;
  /** Holds a part of the disk's reserve. */
  heldSpace: Pick<HeldSpace, "hold" | "release">;
  identity: RotatableIdentity;
  keys: NodeKeys;
  ownSubnet: OwnSubnet;
  /** Token that API clients must send; undefined if the API requires no authentication. */
  token: string | undefined;
  version: string;
  /** Clock for schedules, certificates and offsite backups, milliseconds since the epoch. */
  scheduleClock: () => number;
  /** Network access for the check of domains. */
  domainNetwork: DomainNetwork;
  /** Registers a listener for reload requests (SIGHUP). Returns a function that removes the listener. */
  onReload: (listener: () => void) => () => void;
  /** Stops the agent, for example after `hypercore leave`. */
  stop: () => void;
  /** Stops the workloads and the agent, and starts them again, because the node has a new subnet. */
  restart: () => void;
  /** Ends the agent at once, because its disk hangs or its machine is a clone. */
  crash: () => void;
  log: Log;
}

/** A running node. Disposal stops the node and closes its ports, but its containers keep running. */
export interface RunningNode extends AsyncDisposable {
  readonly apiAddress: HostPort;
  readonly httpAddress: HostPort;
  readonly cluster: Cluster;
  readonly network: PeerNetwork;
  readonly records: RecordStore;
  readonly subnets: Subnets;
  /** All features, in the order of their opening. */
  readonly features: readonly Feature[];
  /** Returns the last known IP addresses of the other members. */
  knownHosts(): string[];
  /**
   * Prepares the shutdown of the machine: moves the workloads that can run elsewhere, and stops the processes of the others. The next
   * agent starts these again. Never throws.
   */
  shutDown(): Promise<void>;
  /** Like {@linkcode shutDown}, but moves none. */
  endWorkloads(): Promise<void>;
}

/**
 * Starts a node. Adopts the workloads that a previous agent process started and restores their routes, joins the cluster, and then
 * opens the API. Everything is disposed in the reverse order.
 */
export async function startNode(
  config: AgentConfig,
  options: NodeOptions,
  signal: AbortSignal,
): Promise<RunningNode> {
  const { engine, runtimeCheck, images, fence, proxy, networks, nameServer, ballast, heldSpace } = options;
  const { identity, keys, token, version, scheduleClock, domainNetwork, onReload, stop, log } = options;
  const { nodeId } = identity, { nodeName, dataDir } = config;
  refuseClone(dataDir);
  const dir = `${dataDir}/${CLUSTER_DIR}`;
  const makeRoom = () => ballast.makeRoom("routine");
  await using stack = new AsyncDisposableStack();
  const features: Feature[] = [];
  const add = <F extends Feature>(feature: F): F => {
    features.push(feature);
    stack.defer(() => feature[Symbol.asyncDispose]?.());
    return feature;
  };
  const metrics = stack.use(new AgentMetrics({ version, nodeName, proxy })), { registry } = metrics;
  const audit = stack.use(await AuditLog.open(dataDir, { log }));

  // 1. This machine. Its workloads run before the cluster is there, so their functions use later features only once `isMember` is set.
  let isMember = false;
  /** Whether the proxy serves clients. During startup its routes are incomplete, so it serves only other nodes. */
  let isServing = false;
  const onChange = (): void => isMember ? placement.local.changed() : undefined;
  const beacons = add(
    await openBeacon({ config, version, identity, engine, onChange, onReload, registry, log }),
  );
  const { beacon } = beacons;
  const candidates = (): readonly Candidate[] =>
    isMember
      ? placement.policies.candidates()
      : [ownCandidate({ config, nodeId, manager, beacon, isCordoned: false })];
  const policies = add(await openPolicies({ config, nodeId, candidates, onReload, registry, log }));
  const volumes = openVolumes({
    config,
    nodeId,
    fence,
    users: () => manager.volumeUsers(),
    interrupt: (id, options) => manager.interrupt(id, options),
    evict: (name, reason) => manager.evict(name, reason),
    log,
  });
  const copyFiles = await openCopyFiles(config, { blocks: options.blocks, volumes });
  const storage = await openBackupStorage(config), { restic } = storage;
  const workloadSecrets = new WorkloadSecrets();
  const ports = openPorts(config, {
    proxy,
    kernel: networks.ports,
    hopPort: (): number | undefined => isMember ? hop.port : undefined,
    isAddressOf: (nodeId, address): boolean => subnets.isAddressOf(nodeId, address),
  });
  const manager: WorkloadManager = stack.use(
    await openWorkloads({
      config,
      engine,
      proxy,
      sleepGates: options.sleepGates,
      ports,
      policies: policies.gate,
      volumes,
      secrets: workloadSecrets,
      backupProgram: restic,
      runtimeCheck,
      ballast,
      transfers: () => isMember ? transfers.calls : undefined,
      dependenciesOf: (replica) => isMember ? appStore.dependenciesOf(replica) : undefined,
      groupOf: (replica) => isMember ? appStore.groupOf(replica) : undefined,
      isRemoving: ({ application }) => isMember && appStore.record(application)?.isRemoving === true,
      routes(own) {
        if (!isMember) return { ...own, isInternal: true };
        const all = certificates.complete(cluster.routes.table(own));
        return { ...all, isInternal: !isServing };
      },
      onChange,
      registry,
      log,
    }),
  );
  const proofs = add(openProofs({ config, identity, manager, engine, onProofs: onChange, registry, log }));
  proofs.recorder.start();
  await manager.start(signal);
  stack.use(options.sleepGates.start());
  stack.use(networks.guardConnections({
    share: config.connectionShare,
    onRefused: (address, reason) => manager.reportRefusedConnections(address, reason),
  }));
  stack.use(manager.watchDisk({ reserve: config.diskReserve, heldSpace }));
  const discovery = stack.use(await openDiscovery({ config, networks, nameServer, manager, log }));
  manager.applyNetworkPolicies();
  stack.defer(policies.store.onChange(() => manager.applyNetworkPolicies()));
  await proofs.recorder.resume();

  // 2. Membership, the records and what they hold, and gossip.
  const addresses = stack.use(new NodeAddresses(config, { gateway: networks.gateway, log }));
  const endWorkloads = () => manager.shutDown();
  const member = stack.use(
    await openMember({
      config,
      identity,
      keys,
      proxy,
      workloadSecrets,
      makeRoom,
      endWorkloads,
      crash: options.crash,
      registry,
      log,
    }),
  );
  const { pins, durable, records, members, network, hop } = member, { enrolled, keyring } = members;
  add(serveInstance(network.instances));
  add(serveRecords(records));
  const subnets = await Subnets.open({
    config,
    nodeId,
    own: options.ownSubnet,
    records: members.subnets,
    isEnforced: () => enrolled.isEnforced,
    restart: options.restart,
    log,
  });
  const appStore = new AppStore(records);
  const imageRecords = new ImageRecords(records);
  const scheduleRecords = new ScheduleRecords(records);
  const backupRecords = new BackupRecords(records);
  const hasBackups = (id: string) => backupRecords.hasKey(id);
  const { registers } = add(
    await openRegisters({
      nodeId,
      dir,
      records,
      network,
      isAlive: (voter): boolean => isAliveVoter(membership, voter),
      hasBackups,
      makeRoom,
      log,
    }),
  );
  const volumeRecords = registers.records;
  const requestRecords = new RequestRecords({
    nodeId,
    nodeName,
    records,
    enrolled,
    apps: appStore,
    isBackedUp: (volume) => volumeRecords.holders(volume).some(({ id }) => hasBackups(id)),
    ownRequests: () => new Map(manager.list().map(({ id, record }) => [id, record.request])),
    log,
  });
  const runVotes = await openRunVotes(dir);
  const cluster = add(
    await openCluster({
      config,
      nodeId,
      version,
      dir,
      automaticHost: addresses.automatic,
      hopPort: hop.port,
      voterId: registers.voter.id,
      members,
      network,
      records,
      requestRecords,
      durable,
      signer: new IdentitySigner(identity),
      verifier: pins.verifier,
      proofOf: (id) => manager.find(id)?.proof,
      registry,
      log,
    }),
  );
  const { membership, core, driver, view, states, events, recordSync } = cluster;
  // Disposed after the backups, which use them, and before the node leaves.
  stack.use(volumes);

  // 3. The features of the cluster. None is awaited: their timers must not fire before step 4 has connected them.
  const signedCalls = new SignedCalls({ nodeId, enrolled, publicKeyOf: (id) => pins.publicKeyOf(id) });
  const users = { core, schedules: scheduleRecords, apps: appStore };
  const tunnel = options.tunnel && hop.port
    ? add(
      new NodeTunnel({
        config: config.cluster,
        identity,
        host: () => membership.self.address.host,
        port: hop.port,
        tunnel: options.tunnel,
        networks,
        subnets,
        records,
        enrolled,
        core,
        log,
      }),
    )
    : undefined;
  const clusterProofs = add(proofs.join({ cluster, network, beacon }));
  const { attestations } = add(beacons.join({ cluster, manager, sampleProof: clusterProofs.sample }));
  const { registryLogins } = add(openSecrets({
    records,
    checkLogin: (host, credentials, signal) => images.checkLogin?.(host, credentials, signal),
    users: () => secretUsers(users),
  }));
  const sharedImages = add(shareImages({
    config,
    nodeId,
    images,
    imageRecords,
    registryLogins,
    cluster,
    network,
    engine,
    manager,
    schedules: scheduleRecords,
    required: () => requiredImages(users),
    audit,
    log,
  }));
  const backups: NodeBackups = add(openBackups({
    nodeId,
    nodeName,
    storage,
    backupRecords,
    cluster,
    network,
    enrolled,
    manager,
    volumes,
    registers,
    apps: appStore,
    scopesOf: (workload) => apps.replicaBackups.scopesOf(workload),
    registry,
    log,
  }));
  const mirrors = add(openMirrors({
    config,
    nodeId,
    cluster,
    network,
    enrolled,
    records,
    registers,
    files: copyFiles,
    crash: options.crash,
    manager,
    volumes,
    apps: appStore,
    move: (id, signal): AsyncIterable<unknown> => moves.mover.move(id, { to: "", signal }),
    registry,
    log,
  }));
  const { takeovers } = mirrors;
  const transfers = add(
    openTransfers({
      core,
      network,
      identity,
      manager,
      images,
      volumes,
      restic,
      custody: backups.custody,
      takeovers,
      apps: appStore,
      signedCalls,
      log,
    }),
  );
  const placement = add(openPlacement({
    config,
    identity,
    cluster,
    durable,
    network,
    keyring,
    signedCalls,
    records,
    imageRecords,
    volumeRecords,
    schedules: scheduleRecords,
    apps: appStore,
    manager,
    images,
    workloadSecrets,
    beacon,
    policies,
    receiver: transfers.receiver,
    lostVolumes: {
      // A mirror has all writes, so it comes before any backup.
      restore: (request, lost) =>
        takeovers.failOver(request).then(() => backups.lostVolumes.restore(request, lost)),
    },
    log,
  }));
  const { placer, locks } = placement;
  const moves = openMoves({
    identity,
    cluster,
    network,
    manager,
    placement,
    apps: appStore,
    otherMembers: (replica) => appStore.otherMembers(replica, volumeRecords),
    log,
  });
  add(
    serveVolumes({
      nodeId,
      nodeName,
      records,
      manager,
      volumes,
      volumeRecords,
      core,
      view,
      network,
      locks,
      backups,
    }),
  );
  const forwarding = add(openForwarding({
    nodeName,
    cluster,
    network,
    enrolled,
    manager,
    engine,
    placement,
    scheduleRecords,
    scheduleClock,
    attestations,
    proofs: clusterProofs.queries,
    audit,
    registry,
    log,
  }));
  const { calls } = forwarding;
  add(openSchedules({
    config,
    nodeId,
    schedules: scheduleRecords,
    runVotes,
    cluster,
    network,
    spawn: (request, options) => placer.spawn(request, { ...options, isScheduled: true }),
    pinIfPrivileged: (request, signal) => pinIfPrivileged(request, { images, imageRecords, signal }),
    stop: (id) => calls.stop(id),
    lockName: (name, id, signal) => placement.uniqueness.lock({ kind: "name", value: name }, id, signal),
    workloadSecrets,
    scheduleClock,
    log,
  }));
  const apps = add(openApps({
    config,
    identity,
    store: appStore,
    cluster,
    network,
    enrolled,
    manager,
    images,
    imageRecords,
    workloadSecrets,
    volumes,
    registers,
    records,
    backups,
    placement,
    moves: moves.operations,
    calls,
    log,
  }));
  const { offsite } = add(openOffsite({
    config,
    nodeId,
    cluster,
    network,
    records,
    manager,
    volumes,
    volumeRecords,
    images,
    imageRecords,
    schedules: scheduleRecords,
    apps,
    placer,
    scheduleClock,
    log,
  }));
  const certificates = add(
    new Certificates({
      config,
      nodeId,
      cluster,
      network,
      records,
      proxy,
      syncRoutes: () => manager.syncRoutes(),
      locks,
      domainNetwork,
      nowMs: scheduleClock,
      registry,
      log,
    }),
  );
  const { revocation } = add(openAdmin({
    config,
    nodeId,
    version,
    cluster,
    network,
    members,
    records,
    requestRecords,
    recordKinds: () => features.map(({ recordKinds = {} }) => recordKinds),
    engine,
    runtimeCheck,
    manager,
    placement,
    mover: moves.mover,
    prepareJoin: () => subnets.prepareJoin(),
    tunnel,
    apiPin: async () => await (await api).pin(),
    stop,
    log,
  }));
  const { snapshots } = add(openLoss({
    config,
    nodeId,
    cluster,
    network,
    enrolled,
    records,
    requestRecords,
    imageRecords,
    apps: appStore,
    engine,
    images,
    manager,
    volumes,
    registers,
    restic,
    backups,
    offsite,
    placement,
    revocation,
    tunnel,
    log,
  }));
  add(openAlerts({ config, nodeId, cluster, records, snapshots, appStates: apps.states, log }));
  add(openMonitoring({
    nodeId,
    cluster,
    network,
    manager,
    engine,
    proxy,
    createLogin: async (_request, context) => (await api).createLogin(context),
    log,
  }));
  add(serveAudit({ nodeName, audit, core, view, network }));
  const tokens = add(openTokens(records));

  // 4. Connect the features with the cluster, and join it.
  const effects = new ClusterEffects({
    config: config.cluster,
    core,
    driver,
    states,
    membership,
    manager,
    placer,
    locks,
    apps: appStore,
    requestRecords,
    durable,
    events,
    audit,
    view,
    beacon: beacons,
    recordSync,
    watcher: apps.watcher,
    tunnel,
    discovery,
    signal: cluster.signal,
    log,
  });
  driver.performWith(effects.perform);
  const peerApis = features.flatMap(({ peerApis = [] }) => peerApis);
  network.serve((router) => peerApis.forEach(({ service, methods }) => router.service(service, methods)), {
    interceptors: [recordPeerCalls(peerApis, audit)],
    enrolment: members.server,
  });
  receiveGossip(cluster, { network, durable, manager, forwarding, stop, log });
  void forwardWorkloadEvents(cluster, { manager, log });
  apps.watcher.start();
  // The state of a workload tells whether its volumes were restored.
  cluster.afterLeave.defer(volumeRecords.listen(({ holder }) => holder === nodeId && onChange()));
  cluster.afterLeave.use(followGossip(member, { cluster, placement, addresses, log }));
  isMember = true;
  onChange();
  membership.keepJoining(config.cluster.joins);
  sayHowToJoin(membership, { isNew: keys.ring.isNew, log });
  const continueRestores = await backups.inPlace.load();
  // Waits for the routes of other nodes. Without them, requests for their workloads would get 404.
  await cluster.joined(signal);
  await volumes.join(
    new VolumeMembers({
      nodeId,
      nodeName,
      config: config.cluster,
      core,
      network,
      recordSync,
      enrolled,
      events,
      registers,
    }),
  );
  continueRestores();
  onChange();

  // 5. Start the background work, and serve clients.
  stack.adopt(
    setInterval(() => {
      volumes.removeAbandonedCopies().catch((error) =>
        log.warn("cannot delete copies of failed moves", { reason: reasonOf(error) })
      );
      void makeRoom().then(() => sharedImages.garbage.collect());
    }, GARBAGE_INTERVAL_MS),
    clearInterval,
  );
  stack.use(await subnets.follow(cluster));
  // Disposed before the node leaves, so that the kernel keeps the ports of other nodes' workloads.
  stack.use(ports);
  for (const source of [addresses, subnets]) {
    stack.defer(source.listen(() => {
      if (ports.addressesChanged()) void manager.syncRoutes();
    }));
  }
  isServing = true;
  for (const feature of features) await feature.start?.();
  discovery.follow({ selfId: nodeId, core, subnets, joined: cluster.joined });
  await manager.syncRoutes();
  const api: Promise<Api> = openApi({
    config,
    version,
    apis: features.flatMap(({ clientApis = [] }) => clientApis),
    token,
    tokens,
    cluster,
    calls,
    audit,
    ballast,
    onAddresses: (listener) => addresses.listen(listener),
    async ready() {
      addresses.assertPresent();
      if (!runtimeCheck.hasResult) throw new Error("the first container has not started yet");
      if (runtimeCheck.failure !== undefined) throw new Error(runtimeCheck.failure);
      await engine.health();
    },
    metrics,
    log,
  });
  const { apiAddress, httpAddress } = stack.use(await api);
  const owned = stack.move();
  return {
    apiAddress,
    httpAddress,
    cluster,
    network,
    records,
    subnets,
    features,
    knownHosts: () => members.knownAddresses.map(({ host }) => host),
    endWorkloads,
    async shutDown() {
      await moves.handOver();
      await manager.shutDown();
      await mirrors.shutDown();
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}
