/**
 * Mirrored volumes: synchronous primary-backup replication of disk images. This directory decides which nodes
 * have copies, which copies are in sync, and which one takes over. The data path is in runtime/mirror.
 *
 * core/ has the rules. held_volume.ts supervises a volume on its primary, and copy_service.ts handles the
 * primary's calls on the mirrors. settings.ts applies what workloads and operators request, and takeovers.ts
 * changes the primary. witness.ts judges whether a primary or its mirror is at fault.
 */

import type { Registry } from "prom-client";
import type { Reclaim } from "../../../runtime/kernel/disk_level.ts";
import { CopyService, MirrorService } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { type BlockStore, SHUTDOWN_FLUSH_MS } from "../../../runtime/mirror/contract.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { startsNothing } from "../../cluster/core/liveness/conditions.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { AgentConfig } from "../../config.ts";
import { mirrorHost } from "../../spec/host/agent_ports.ts";
import type { Records } from "../../cluster/records/records.ts";
import { changes, clientApi, peerApi, READ } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { hasImage, mirrorsInSync } from "../volumes/core/mirroring.ts";
import { compareValues } from "../volumes/core/register.ts";
import type { MirroredVolumes } from "../volumes/mirrored_volumes.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { ServiceDependencies, ServiceGroups, VolumeWriters } from "../../spec/service_groups.ts";
import { type MirrorContext, refusal } from "./context.ts";
import { CopyFiles } from "./copy_files.ts";
import { CopyNodes, type CopyNodesOptions } from "./copy_nodes.ts";
import { copyService } from "./copy_service.ts";
import { ResyncOrder } from "./core/resync_order.ts";
import { eventsBetween } from "./core/events.ts";
import { TakeoverQueue } from "./core/takeover_queue.ts";
import { awaitDismissal } from "./departure.ts";
import { keepFiles } from "./file_maintenance.ts";
import { EligibleNodes, type GroupEligibility } from "./eligible_nodes.ts";
import { HeldVolumes } from "./held_volumes.ts";
import { registerMetrics } from "./metrics.ts";
import { clusterMirrors, localMirrors } from "./mirror_service.ts";
import { DEFAULT_KEY, SettingsManager } from "./settings.ts";
import { Spares } from "./spares.ts";
import { Takeovers } from "./takeovers.ts";
import { MirrorSpread } from "./mirror_spread.ts";
import { VolumeGroups } from "./volume_groups.ts";
import { prepareSnapshots } from "./volume_snapshots.ts";
import { Witness } from "./witness.ts";
import { reachOf } from "../volumes/core/node_reach.ts";
import { RestoredImages } from "./restored_images.ts";

/** Finds the copies on this node's disk. */
export function openCopyFiles(
  config: AgentConfig,
  { blocks, volumes, reclaim }: { blocks: BlockStore; volumes: NodeVolumes; reclaim: Reclaim },
): Promise<CopyFiles> {
  const { diskReserve, cluster: { tags } } = config;
  return CopyFiles.open({
    blocks,
    store: volumes.store,
    diskReserve,
    reclaim,
    isExcluded: tags.copies === "no",
  });
}

export interface MirrorsOptions
  extends
    Pick<MirrorContext, "nodeId" | "registers" | "files" | "writeLosses" | "ballast" | "manager" | "log">,
    Pick<CopyNodesOptions, "network" | "enrolled"> {
  config: AgentConfig;
  cluster: Cluster;
  records: Pick<Records, "get" | "put">;
  volumes: NodeVolumes;
  apps: ServiceGroups & ServiceDependencies & VolumeWriters;
  /** Moves a workload to any other node, together with the workloads that share its volumes. */
  move: (id: string, signal: AbortSignal) => Promise<void>;
  eligibility: GroupEligibility;
  registry: Registry;
}

/** The mirrored volumes of a node. */
export interface Mirrors extends Feature {
  mirrored: MirroredVolumes;
  takeovers: Takeovers;
  /**
   * Returns the names of the volumes for which this node is the primary, but that accept no writes because
   * their disk or the runtime is failing.
   */
  failedVolumes(): string[];
  /**
   * Returns the names of the volumes that this node can mount only after comparing its copy with the mirrors,
   * whereas a mirror's node could mount them immediately.
   */
  outdatedVolumes(): string[];
  groups: VolumeGroups;
  /** Makes other nodes that shut down wait until this node has unmounted its volumes in {@linkcode shutDown}. */
  beginShutdown(): void;
  /**
   * Closes all mounts and NBD exports of volume copies for a shutdown of the machine, after the workloads
   * have stopped. Keeps the exports as long as other nodes need them. Never throws.
   */
  shutDown(): Promise<void>;
}

/**
 * Opens the mirroring feature, with which this node acts as the primary of mirrored volumes and stores copies
 * for other nodes.
 */
export function openMirrors(options: MirrorsOptions): Mirrors {
  const { config, network, records, registers, files, volumes, registry, log } = options;
  const closing = new AbortController();
  const context = contextOf(options, closing.signal);
  const held = new HeldVolumes(context);
  const settings = new SettingsManager(context, { held, records });
  const takeovers = new Takeovers(context, held);
  const images = new RestoredImages(context, held);
  const local = localMirrors(settings, held);
  const mirrored = mirroredVolumes(context, { held, settings, images });
  volumes.copies.mirrors = mirrored;
  registerMetrics(registry, { held, reach: () => reachOf(options.cluster.core.nodes()) });
  let maintenance: Promise<void> | undefined;
  return {
    mirrored,
    takeovers,
    failedVolumes() {
      const isAiling = startsNothing(options.cluster.core.reads.conditions(options.nodeId));
      return held.list().filter((each) =>
        each.hasDiskFailed || (isAiling && each.status.problem !== undefined)
      )
        .map(({ mount }) => mount.name);
    },
    outdatedVolumes: () => held.list().flatMap(({ mount }) => mount.shouldFailOver ? mount.name : []),
    groups: context.groups,
    clientApis: [clientApi(MirrorService, {
      methods: clusterMirrors(local, { ...context, network }),
      access: {
        set: changes("operate", "name", "copies", "minCopies", "sizeBytes", "snapshots"),
        compare: changes("operate", "name"),
        getDefault: READ,
        setDefault: changes("admin", "copies", "minCopies"),
      },
    })],
    peerApis: [
      peerApi(MirrorService, {
        methods: local,
        recorded: {
          set: { fields: ["name"] },
          compare: { fields: ["name"] },
          setDefault: { fields: ["copies", "minCopies"] },
        },
      }),
      peerApi(CopyService, {
        methods: copyService(context, {
          held,
          takeovers,
          witness: new Witness(context, takeovers),
          host: () =>
            mirrorHost({
              bound: config.cluster.bind.host,
              announced: options.cluster.membership.self.address.host,
            }, Deno.networkInterfaces()),
        }),
        recorded: {
          convert: { fields: ["copies", "minCopies"] },
          prepare: { fields: ["names"] },
          release: { fields: ["names"] },
          relieve: { fields: ["holder"] },
        },
      }),
    ],
    recordKinds: { [DEFAULT_KEY]: ({ value }) => ({ detail: `new volumes get ${value[0]} copies` }) },
    start() {
      const follow = held.follow.bind(held);
      registers.records.registers().forEach(follow);
      closing.signal.addEventListener("abort", registers.records.listen(follow));
      reportChanges(context);
      maintenance = keepFiles(context, { follow, images });
    },
    beginShutdown() {
      held.isShuttingDown = true;
    },
    async shutDown() {
      files.isDeparting = true;
      using deadline = new AbortScope([], { timeoutMs: SHUTDOWN_FLUSH_MS });
      await Promise.all([held.shutDown(deadline.signal), awaitDismissal(context, deadline.signal)]);
      await files.shutDown().catch(onFailure(log).warn("cannot close the copies of volumes"));
    },
    async [Symbol.asyncDispose]() {
      closing.abort(cannot("go on", "canceled", "the agent is stopping"));
      await Promise.all([held[Symbol.asyncDispose](), maintenance]);
    },
  };
}

function contextOf(options: MirrorsOptions, signal: AbortSignal): MirrorContext {
  const { config, nodeId, network, enrolled, registers, files, manager, volumes, apps, move, log } = options;
  const { core, membership, events } = options.cluster;
  const nodes = new CopyNodes({ core, membership, network, enrolled });
  const groups = new VolumeGroups({ nodeId, records: registers.records, manager, apps });
  return {
    nodeId,
    store: volumes.store,
    directories: volumes.copies,
    operations: volumes.operations,
    registers,
    files,
    writeLosses: options.writeLosses,
    ballast: options.ballast,
    nodes,
    eligible: new EligibleNodes({ eligibility: options.eligibility, signal, log }),
    spread: new MirrorSpread({ nodeId, records: registers.records }),
    groups,
    spares: new Spares({ nodeId, nodes, groups, files, registers, signal, log }),
    manager,
    apps,
    takeoverQueue: new TakeoverQueue(),
    resyncs: new ResyncOrder(),
    moveAway: (id) => move(id, signal),
    evacuate(from, isWanted) {
      const ids = core.list()
        .filter(({ nodeId, workload: { sourceRequest } }) =>
          nodeId === from && sourceRequest && isWanted(sourceRequest)
        )
        .map(({ workload }) => workload.id);
      options.cluster.driver.input((nowMs) => core.evacuate(nowMs, { ids, from }));
    },
    hasEvicted(from, isUser) {
      const users = core.reads.workloadIds(from).flatMap((id) => core.reads.instances(id))
        .filter(({ nodeId, workload: { sourceRequest } }) =>
          nodeId === from && sourceRequest && isUser(sourceRequest)
        );
      return users.some(({ workload }) => workload.givenUp !== "") ||
        (startsNothing(core.reads.conditions(from)) && users.every(({ workload }) => hasEnded(workload)));
    },
    note(text, subject) {
      log.info("mirrors", { note: text });
      events.emit(config.nodeName, { case: "note", value: text }, { subject });
    },
    signal,
    log,
  };
}

/** Emits the events of all mirrored volumes of the cluster, until the agent stops. */
function reportChanges({ registers: { records }, note, signal }: MirrorContext): void {
  const reported = new Map(records.registers().filter(hasImage).map((value) => [value.id, value]));
  const stop = records.listen((value) => {
    const before = reported.get(value.id) ?? value;
    if (compareValues(value, before) < 0) return;
    for (const text of eventsBetween(before, value)) note(text, value.name);
    if (hasImage(value)) reported.set(value.id, value);
    else reported.delete(value.id);
  });
  signal.addEventListener("abort", stop);
}

function mirroredVolumes(
  { store, files, registers, groups, spares, note, signal: closing }: MirrorContext,
  { held, settings, images }: { held: HeldVolumes; settings: SettingsManager; images: RestoredImages },
): MirroredVolumes {
  const primaryOf = (name: string) => {
    const mount = held.find(name)?.mount;
    return mount?.isOpen ? mount.copy.primary : undefined;
  };
  return {
    check: (request) => settings.check(request),
    checkRoom: (request) => settings.checkRoom(request),
    byDefault: () => settings.byDefault,
    minByDefault: () => settings.defaultChoice.minCopies,
    configure: (request, signal) => settings.configure(request, signal),
    convertEarly: (request, signal) => settings.convertEarly(request, signal),
    async open(name) {
      const volume = held.find(name);
      if (volume !== undefined) return await volume.open();
      if ((await store.get(name))?.isMirrored) {
        throw refusal(name, {
          action: "use",
          reason: "this node is not its primary",
          code: "unavailable",
        });
      }
    },
    async beforeStart(name, signal) {
      const primary = primaryOf(name);
      if (primary !== undefined) await held.find(name)!.mount.journaling.beforeStart(primary, signal);
    },
    async beforeFilling(name, paths) {
      const primary = primaryOf(name);
      if (primary !== undefined) await held.find(name)!.mount.journaling.beforeFilling(primary, paths);
    },
    close: (name) => held.close(name),
    vacate: (name) => held.vacate(name),
    images,
    fitMinCopies: (names, options) => settings.fitMinCopies(names, options),
    lacksRoomForSpare: (dataBytes) => spares.hasTooFewNodes([{ dataBytes }], { reclaims: true }),
    async fitDefaults(groups) {
      for (const ids of groups) await spares.fit(ids.flatMap((id) => registers.records.get(id) ?? []));
    },
    async awaitCopies(names, signal) {
      const problems = await Promise.all(names.map((name) => held.find(name)?.awaitCopies(signal)));
      return problems.filter((problem) => problem !== undefined);
    },
    hasSnapshots: async (name) => await primaryOf(name)?.hasSnapshots() ?? false,
    async addSnapshots(name) {
      const register = groups.own(name);
      if (hasImage(register) || register?.mirroring?.snapshots === false) return false;
      const options = { copies: 0, minCopies: 0, snapshots: true };
      await settings.set(name, { options, sizeBytes: 0, signal: closing });
      note(
        `volume "${name}" is now a disk image, because its backups needed too long a pause; its workloads have restarted`,
        name,
      );
      return true;
    },
    prepareSnapshots: (names, signal) =>
      prepareSnapshots(names, { primaryOf, note, signals: [signal, closing] }),
    status: (name) =>
      held.find(name)?.status ?? { problem: "it is not mounted", warnings: [], progress: new Map() },
    async closedMirrors() {
      const closed = files.list().map(async ({ id, volumeId }) => {
        const value = registers.records.get(volumeId);
        if (value === undefined || !mirrorsInSync(value).some((mirror) => mirror.id === id)) return [];
        return (await files.get(id).mirror.state()).kind === "open" ? [] : [volumeId];
      });
      return (await Promise.all(closed)).flat();
    },
  };
}
