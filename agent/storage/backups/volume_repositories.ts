import { create, toBinary } from "@bufbuild/protobuf";
import {
  type BackupCatalog,
  BackupCatalogSchema,
  type BackupContext,
  BackupContextSchema,
  BackupSchema,
} from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { BackupPlan } from "../../spec/backup_plan.ts";
import type { ListedVolume } from "../../workloads/volume_provider.ts";
import type { BackedUpVolume, BackupPlace, BackupRecords, RepositoryKey } from "./backup_records.ts";
import { hasMoreBackups, includesAll, newestBackup, newestTimeOf, wouldLoseBackups } from "./catalog.ts";
import type { VolumeBackup } from "./consistent_backup.ts";
import { PRUNE_MS, REPLACE_PLACE_MS } from "./limits.ts";
import type { RepositoryFiles } from "./repository.ts";
import type { RepositoryNodes } from "./repository_nodes.ts";
import { isDiskFull } from "./repository_store.ts";
import type { Restic } from "./restic.ts";
import type { RetentionPolicy } from "./retention.ts";
import { isBeingRemoved } from "../../cluster/core/tags.ts";

/** Maximum number of candidate nodes for the backups of a volume. */
const CONSIDERED = 16;

/**
 * How long a node whose disk was full is avoided for backups if other nodes are available, in milliseconds.
 */
const FULL_MS = 3_600_000;
/** Explains why a single node cannot back up its volumes, and what to do instead. */
const NO_OTHER_NODE =
  `no other node can be reached; a single machine needs "hypercore backup offsite set TARGET"`;

export interface VolumeRepositoriesOptions {
  nodeId: string;
  core: Pick<ClusterCore, "lockManagers" | "nodes">;
  enrolled: Pick<EnrolledNodes, "isDenied">;
  repositoryNodes: RepositoryNodes;
  backupRecords: BackupRecords;
  restic: Pick<Restic, "run">;
  nowMs: () => number;
  log: Log;
}

/** Backup catalog of a volume, and the node that stores it. */
export interface StoredCatalog {
  place: BackupPlace;
  catalog: BackupCatalog;
}

/** The repository for the next backup of a volume. */
export interface OpenRepository extends RepositoryKey {
  volume: ListedVolume;
  files: RepositoryFiles;
  /** Nodes that will store the backup. Restic writes to the first node, and the others mirror its repository. */
  places: BackupPlace[];
  /**
   * Ids of other nodes that have backups of the volume. Their backups are deleted once the nodes in `places`
   * have all backups that must be retained.
   */
  surplus: string[];
  catalog: BackupCatalog;
}

/** Manages the repositories in which other nodes store the backups of this node's volumes. */
export class VolumeRepositories {
  readonly #options: VolumeRepositoriesOptions;
  /** When each node with backups became unreachable, in milliseconds since the epoch, by node id. */
  readonly #unreachable = new Map<string, number>();
  /**
   * When each node last rejected a backup because its disk was nearly full, in milliseconds since the epoch,
   * by node id.
   */
  readonly #full = new Map<string, number>();

  constructor(options: VolumeRepositoriesOptions) {
    this.#options = options;
  }

  /** Returns the backup catalogs of the volume with this id from all reachable nodes that store its backups. */
  async catalogs(volume: string, signal: AbortSignal): Promise<StoredCatalog[]> {
    const { repositoryNodes, backupRecords } = this.#options;
    const key = backupRecords.key(volume);
    if (key === undefined) return [];
    const live = this.#liveNodes();
    const places = backupRecords.places(volume).filter(({ nodeId }) => live.has(nodeId));
    const found = await Promise.all(places.map(async (place) => {
      // Ignore a node that does not respond, so that the backups on the other nodes can still be used.
      const catalogs = await repositoryNodes.catalogs(place.nodeId, { volume, signal }).catch(() => []);
      const catalog = catalogs.find(({ repository }) => repository === key.repository);
      return catalog === undefined ? [] : { place, catalog };
    }));
    signal.throwIfAborted();
    return found.flat();
  }

  /** Chooses the nodes for the next backup and prepares their repository. Throws `unavailable` if no node can store the backup. */
  async open(
    volume: ListedVolume,
    { stores, ...policy }: Pick<BackupPlan, "stores"> & RetentionPolicy,
    signal: AbortSignal,
  ): Promise<OpenRepository> {
    const { core, enrolled, repositoryNodes, backupRecords, nodeId, nowMs, restic } = this.#options;
    const { id: volumeId, name } = volume;
    if (backupRecords.key(volumeId) === undefined) {
      if (this.#liveNodes().size < 2) throw cannot(`back up volume "${name}"`, "unavailable", NO_OTHER_NODE);
      await backupRecords.createKey(volumeId);
    }
    const key = backupRecords.key(volumeId)!;
    // Forget the backup repositories on revoked nodes now. Unlike an unreachable node, a revoked node never
    // comes back, so there is no reason to wait.
    for (const place of backupRecords.places(volumeId)) {
      if (enrolled.isDenied(place.nodeId)) await backupRecords.removePlace(place);
    }
    const catalogs = await this.catalogs(volumeId, signal);
    const known = backupRecords.places(volumeId);
    const newestMs = ({ catalog }: StoredCatalog) => Number(newestBackup(catalog)?.atMs ?? 0);
    const [other] = catalogs.filter(newestMs).sort((a, b) => newestMs(b) - newestMs(a));
    const catalogOn = (id: string) => catalogs.find(({ place }) => place.nodeId === id)?.catalog;
    const leaving = core.nodes().filter(isBeingRemoved).map(({ id }) => id);
    const chosen = choosePlaces({
      places: known.filter((place) => place.nodeId !== nodeId).map((place) => {
        const stored = catalogOn(place.nodeId);
        const newest = stored && newestBackup(stored);
        return { ...place, ...this.#reachability(place.nodeId), newestMs: Number(newest?.atMs ?? 0) };
      }),
      others: core.lockManagers(`backup/${key.repository}`, CONSIDERED).filter((id) =>
        id !== nodeId && !leaving.includes(id)
      ),
      full: new Set(
        [...this.#full].filter(([, sinceMs]) => Math.abs(nowMs() - sinceMs) < FULL_MS).map(([id]) => id),
      ),
      isMirror(id, first) {
        const [own, mirrored] = [catalogOn(id), catalogOn(first) ?? other?.catalog];
        return own === undefined || mirrored === undefined || !wouldLoseBackups(own, mirrored, policy);
      },
      stores,
      nowMs: nowMs(),
    });
    if ("reason" in chosen) {
      throw cannot(`back up volume "${name}"`, "unavailable", chosen.reason, { nodes: chosen.nodes });
    }
    const names = new Map(core.nodes().map((node) => [node.id, node.name]));
    const places = chosen.used.map((id) => ({ volume: volumeId, nodeId: id, nodeName: names.get(id) ?? id }));
    const [first] = places;
    const remote = repositoryNodes.files(first.nodeId, key.repository);
    const files: RepositoryFiles = {
      ...remote,
      write: (...file) => this.#noteFull(first.nodeId, remote.write(...file)),
    };
    const run = { ...key, files, signal };
    const isNew = (await Array.fromAsync(files.list("config", signal))).length === 0;
    if (isNew && other) {
      // Copy the earlier backups from another node into the new repository, so that the next backup is
      // incremental.
      const from = other.place.nodeId;
      await this.#mirror(first.nodeId, { repository: key.repository, from }, signal);
    } else if (isNew) await restic.run(["init"], run);
    // Removes stale locks of killed runs; locks of active runs remain.
    else if ((await Array.fromAsync(files.list("locks", signal))).length > 0) {
      await restic.run(["unlock"], run);
    }
    const catalog = catalogOn(first.nodeId) ??
      (isNew ? other?.catalog : undefined) ?? create(BackupCatalogSchema, { repository: key.repository });
    // A restore can move a volume to a node that stores backups of it. Count such backups on this node as
    // surplus, because a failure of this node would destroy both the volume and those backups.
    const own = known.filter((place) => place.nodeId === nodeId).map((place) => place.nodeId);
    return { ...key, volume, files, places, surplus: [...chosen.surplus, ...own], catalog };
  }

  /**
   * Adds a new backup to the catalog. `volumes` lists the ids of all volumes in the backup's restore point.
   * Call {@linkcode complete} afterwards.
   */
  async add(
    open: OpenRepository,
    { snapshot, mount, atMs, volumes, context, isManual, signal }: VolumeBackup & {
      isManual?: boolean;
      context?: BackupContext;
      atMs: number;
      volumes: readonly string[];
      signal: AbortSignal;
    },
  ): Promise<void> {
    const { repositoryNodes, backupRecords } = this.#options;
    const { repository, volume, places: [first] } = open;
    const added = create(BackupSchema, {
      snapshot,
      mount,
      atMs: BigInt(atMs),
      volumes: [...volumes],
      workload: volume.workload,
      target: volume.target,
      context: context && contextKey(context),
      isManual,
    });
    open.catalog = await repositoryNodes.change(first.nodeId, { repository, added, context }, { signal });
    await backupRecords.addPlace({ ...first, newestAtMs: atMs });
  }

  /**
   * Completes a new backup. Deletes the expired snapshots in `removed`, copies the repository to the other
   * chosen nodes, and deletes the volume's backups on nodes that are no longer needed.
   */
  async complete(
    open: OpenRepository,
    { removed, signal, ...policy }: RetentionPolicy & { removed: readonly string[]; signal: AbortSignal },
  ): Promise<void> {
    const { repositoryNodes, backupRecords } = this.#options;
    const { repository, volume, places: [first, ...others] } = open;
    const catalog = await repositoryNodes.change(first.nodeId, { repository, removed }, { signal });
    await this.#prune(open, catalog, signal);
    const catalogOn = async (nodeId: string) => {
      const catalogs = await repositoryNodes.catalogs(nodeId, { volume: volume.id, signal });
      return catalogs.find((each) => each.repository === repository);
    };
    for (const place of others) {
      // Check again that the destination node has no backups that exist nowhere else, because copying the
      // repository would overwrite them. If that node has just come back, its list of backups may have been
      // missing when it was chosen.
      const own = await catalogOn(place.nodeId);
      if (own !== undefined && wouldLoseBackups(own, open.catalog, policy)) {
        const reason = `node "${place.nodeName}" has other backups`;
        throw cannot(`copy the backup of volume "${volume.name}"`, "unavailable", reason);
      }
      await this.#mirror(place.nodeId, { repository, from: first.nodeId }, signal);
      await backupRecords.addPlace({ ...place, newestAtMs: newestTimeOf(catalog.backups) });
    }
    for (const nodeId of open.surplus) {
      const old = await catalogOn(nodeId);
      if (old !== undefined && hasMoreBackups(old, catalog, policy)) continue;
      await this.remove({ volume: volume.id, nodeId }, repository);
    }
  }

  /**
   * Deletes the data that failed backups have left in a repository, at most once per {@linkcode PRUNE_MS}.
   * After a successful backup, {@linkcode complete} does the same.
   */
  async prune(open: OpenRepository, signal: AbortSignal): Promise<void> {
    const { repository, places: [{ nodeId }] } = open;
    // Fetch the repository's list of backups (its catalog) again, because `open.catalog` is empty if the node
    // that stores the repository had not sent it.
    const catalog = await this.#options.repositoryNodes.change(nodeId, { repository }, { signal });
    await this.#prune(open, catalog, signal);
  }

  /**
   * Moves the backups of the volume with this id from the node `from` to another node. No backup of the
   * volume may run meanwhile. If no node takes them, throws `unavailable` and deletes nothing.
   *
   * This node, the volume's primary, is the last resort. It takes them only if the other nodes have different
   * backups, including a newer one.
   */
  async moveOff(volume: string, { from, signal }: { from: string; signal: AbortSignal }): Promise<void> {
    const { core, nodeId: selfId, repositoryNodes, backupRecords } = this.#options;
    const place = { volume, nodeId: from };
    const repository = backupRecords.key(volume)?.repository;
    if (repository === undefined) return await backupRecords.removePlace(place);
    const backupsOn = async (id: string) => {
      const catalogs = await repositoryNodes.catalogs(id, { volume, signal });
      return catalogs.find((each) => each.repository === repository)?.backups ?? [];
    };
    const moved = await backupsOn(from);
    if (moved.length === 0) return await this.remove(place, repository);
    const isPlace = (id: string) => backupRecords.places(volume).some(({ nodeId }) => nodeId === id);
    const recordedTimeOn = (id: string) =>
      backupRecords.places(volume).find(({ nodeId }) => nodeId === id)?.newestAtMs ?? 0;
    // Choose a new node for the backups. Prefer nodes that have no backups of this volume yet, so that the
    // move does not reduce the number of nodes that store them.
    const others = core.lockManagers(`backup/${repository}`, CONSIDERED).filter((id) =>
      id !== selfId && id !== from
    )
      .sort((a, b) => Number(isPlace(a)) - Number(isPlace(b)));
    const reasons: string[] = [];
    let isSuperseded = false;
    for (const nodeId of [...others, selfId]) {
      if (nodeId === selfId && (from === selfId || !isSuperseded)) break;
      const nodeName = core.nodes().find(({ id }) => id === nodeId)?.name ?? nodeId;
      try {
        const present = isPlace(nodeId) ? await backupsOn(nodeId) : [];
        if (!includesAll(present, moved)) {
          if (!includesAll(moved, present)) {
            isSuperseded ||= present.some((each) => moved.every(({ atMs }) => atMs < each.atMs));
            throw new Error("it has other backups of this volume");
          }
          await this.#mirror(nodeId, { repository, from }, signal);
        }
      } catch (error) {
        signal.throwIfAborted();
        reasons.push(`${nodeName}: ${reasonOf(error)}`);
        continue;
      }
      // A node that had backups of the volume may also have newer ones, whose time is recorded already.
      const newestAtMs = Math.max(newestTimeOf(moved), recordedTimeOn(nodeId));
      await backupRecords.addPlace({ volume, nodeId, nodeName, newestAtMs });
      return await this.remove(place, repository);
    }
    throw cannot("move the backups", "unavailable", [...reasons, "add a node"].join("; "));
  }

  /** Deletes the backups of a volume on one node. */
  async remove(place: Pick<BackupPlace, "volume" | "nodeId">, repository: string): Promise<void> {
    const { repositoryNodes, backupRecords } = this.#options;
    await repositoryNodes.remove(place.nodeId, repository);
    await backupRecords.removePlace(place);
  }

  /**
   * Deletes all backups of a volume. If a node that stores some of them is unreachable, throws `unavailable` and deletes nothing.
   */
  async removeAll({ id: volume, name }: BackedUpVolume): Promise<void> {
    const { core, backupRecords } = this.#options;
    const refuse = (code: "not-found" | "unavailable", reason: string) =>
      cannot(`delete the backups of volume "${name}"`, code, reason);
    const key = backupRecords.key(volume);
    if (key === undefined) throw refuse("not-found", "it has none");
    const nodes = new Map(core.nodes().map(({ id, life }) => [id, life]));
    const places = backupRecords.places(volume);
    const lost = places.find(({ nodeId }) => ["stale", "failed"].includes(nodes.get(nodeId) ?? ""));
    if (lost !== undefined) {
      throw refuse("unavailable", `node "${lost.nodeName}", which stores them, is unreachable`);
    }
    for (const place of places) {
      if (nodes.get(place.nodeId) === "live") await this.remove(place, key.repository);
      else await backupRecords.removePlace(place); // the node that stored these backups has left the cluster, so only their cluster record can be removed
    }
    await backupRecords.removeKey(volume);
  }

  /**
   * Prunes the repository: deletes the data of removed backups. Runs at most once per {@linkcode PRUNE_MS}, because pruning
   * rewrites files. Failures are logged, not thrown.
   */
  async #prune(
    { places: [{ nodeId }], ...open }: OpenRepository,
    { backups, lost, prunedAtMs }: BackupCatalog,
    signal: AbortSignal,
  ): Promise<void> {
    const { repositoryNodes, restic, nowMs, log } = this.#options;
    const { repository, files } = open;
    // Skip pruning if the repository was pruned recently. Use the absolute difference, so that a recorded
    // time far in the future, from a wrong clock, does not block pruning.
    if (Math.abs(nowMs() - Number(prunedAtMs)) < PRUNE_MS) return;
    // Do not prune while there are damaged backups. restic refuses to, and the intact parts of a damaged
    // backup are kept until it expires.
    if (lost.length > 0) return;
    try {
      if (prunedAtMs !== 0n) {
        const snapshots = await Array.fromAsync(files.list("snapshots", signal));
        // Do not prune the repository while a backup's snapshot file is missing. Another copy of the
        // repository may still supply that file, and pruning would delete the data that it refers to.
        if (!backups.every(({ snapshot }) => snapshots.some(({ name }) => name === snapshot))) return;
        // Delete the snapshots of interrupted backups, which are not in the catalog.
        for (const file of snapshots) {
          if (!backups.some(({ snapshot }) => snapshot === file.name)) await files.remove(file, signal);
        }
        await restic.run(["prune"], { ...open, signal });
      }
      await repositoryNodes.change(nodeId, { repository, prunedAtMs: nowMs() }, { signal });
    } catch (error) {
      log.warn("cannot delete the data of expired backups", { repository, reason: reasonOf(error) });
    }
  }

  #mirror(nodeId: string, from: { repository: string; from: string }, signal: AbortSignal): Promise<void> {
    return this.#noteFull(nodeId, this.#options.repositoryNodes.mirror(nodeId, from, { signal }));
  }

  /**
   * Waits for a write of backup data to a node, and rethrows any error. If the node's disk was full,
   * remembers that, so that the next backup uses another node.
   */
  async #noteFull(nodeId: string, written: Promise<void>): Promise<void> {
    try {
      await written;
    } catch (error) {
      if (isDiskFull(error)) this.#full.set(nodeId, this.#options.nowMs());
      throw error;
    }
  }

  #reachability(nodeId: string): { unreachableSinceMs?: number } {
    if (this.#liveNodes().has(nodeId)) {
      this.#unreachable.delete(nodeId);
      return {};
    }
    return { unreachableSinceMs: this.#unreachable.getOrInsertComputed(nodeId, () => this.#options.nowMs()) };
  }

  #liveNodes(): ReadonlySet<string> {
    return new Set(this.#options.core.nodes().filter(({ life }) => life === "live").map(({ id }) => id));
  }
}

/** A node that stores backups of a volume, as seen by the volume's node. */
export interface KnownPlace {
  nodeId: string;
  nodeName: string;
  /** Time at which the node became unreachable, in milliseconds since the epoch; absent if it is reachable. */
  unreachableSinceMs?: number;
  /** Time of the newest backup on the node, in milliseconds since the epoch. Zero if it has none. */
  newestMs: number;
}

/** Nodes for the next backup of a volume. */
export interface ChosenPlaces {
  /** Ids of the nodes that will store the backup. The node with the newest earlier backup comes first. */
  used: string[];
  /** Ids of the reachable nodes that have earlier backups of the volume, but will not store the next one. */
  surplus: string[];
}

/**
 * Chooses the nodes that store the next backup, or returns the reason if none can. Prefers nodes with earlier
 * backups, because the new backup is incremental there. An unreachable node is replaced only after {@linkcode
 * REPLACE_PLACE_MS}, unless no other node would get the backup. A node without free disk space (`full`) is replaced immediately if another is available.
 *
 * `others` lists further candidates in order of preference. `isMirror` returns whether a node can mirror the
 * first node's repository. By default, every node can.
 */
export function choosePlaces(
  { places, others, full = new Set(), isMirror = () => true, stores, nowMs }: {
    places: readonly KnownPlace[];
    others: readonly string[];
    full?: ReadonlySet<string>;
    isMirror?: (nodeId: string, first: string) => boolean;
    stores: number;
    nowMs: number;
  },
): ChosenPlaces | { reason: string; nodes?: string[] } {
  const reachable = places.filter(({ unreachableSinceMs }) => unreachableSinceMs === undefined)
    .sort((a, b) => b.newestMs - a.newestMs).map(({ nodeId }) => nodeId);
  const awaited = places.filter(({ unreachableSinceMs }) => {
    return unreachableSinceMs !== undefined && Math.abs(nowMs - unreachableSinceMs) < REPLACE_PLACE_MS;
  });
  const isFull = (id: string) => full.has(id);
  const isFree = (id: string) => !isFull(id);
  const unused = others.filter((id) => !places.some(({ nodeId }) => nodeId === id));
  const free = reachable.filter(isFree);
  const candidates = [...unused.filter(isFree), ...reachable.filter(isFull), ...unused.filter(isFull)];
  const [first] = [...free, ...candidates];
  const isUsable = (id: string) => id === first || isMirror(id, first);
  const kept = free.filter(isUsable).slice(0, stores);
  // Number of unreachable backup nodes that still count towards the wanted number, because they may come
  // back. They only fill the places that the reachable nodes leave open. Otherwise a reachable node with a
  // full disk would not be replaced.
  const awaitedStores = Math.min(awaited.length, Math.max(0, stores - reachable.length));
  const missing = Math.max(kept.length === 0 ? 1 : 0, stores - kept.length - awaitedStores);
  const used = [...kept, ...candidates.filter(isUsable).slice(0, missing)];
  if (used.length > 0) return { used, surplus: reachable.filter((id) => !used.includes(id)) };
  if (awaited.length === 0) return { reason: NO_OTHER_NODE };
  const nodes = awaited.map(({ nodeName }) => nodeName);
  return { reason: `its backups are on "${nodes.join('" and "')}", which cannot be reached`, nodes };
}

/** Returns the key under which backup metadata is stored in a catalog. Equal metadata gets the same key. */
function contextKey(context: BackupContext): string {
  return sha256Hex(toBinary(BackupContextSchema, context)).slice(0, 16);
}
