import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  type SavedCluster,
  SavedClusterSchema,
  type SavedVolume,
  SavedVolumeSchema,
  type SavedWorkload,
} from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import { Semaphore } from "../../runtime/lib/locks.ts";
import type { AppVolumes } from "../apps/app_volumes.ts";
import { type Connect, runJointly } from "../backups/joint_run.ts";
import { MAX_MOMENT_VOLUMES } from "../backups/limits.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import { hasEnded } from "../cluster/core/copies.ts";
import type { Records } from "../records/records.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import type { Settings } from "./offsite_records.ts";
import { claimTarget } from "./ownership.ts";
import { imageSnapshot, loadedVersions, type SavedImagesParts, uploadImage } from "./saved_images.ts";
import { savedRecords } from "./saved_records.ts";
import {
  backupsIn,
  type ClusterSnapshot,
  clusterTags,
  nextLabel,
  type Snapshot,
  tagOf,
} from "./snapshots.ts";
import { targetError } from "./target.ts";
import type { TargetRepository } from "./target_repository.ts";
import { isRecoverable, type Upload } from "./uploader.ts";

/** Maximum number of nodes that upload at once. */
const MAX_UPLOADS = 16;
/** Maximum number of applications whose snapshots are taken at once. */
const MAX_STAGED = 4;

/** Dependencies of {@linkcode backUpCluster}. */
export interface ClusterBackupParts extends SavedImagesParts {
  core: Pick<ClusterCore, "list" | "nodes" | "hasMajority">;
  records: Pick<Records, "list" | "open">;
  volumeRecords: Pick<VolumeRecords, "registers" | "get">;
  appVolumes: Pick<AppVolumes, "of">;
  /** Opens the stream on which a node takes snapshots of an application's volumes. */
  connect: Connect;
  /** Makes a node copy its volumes to the target. */
  upload: (nodeId: string, options: { label: string; signal: AbortSignal }) => Promise<Upload>;
  nowMs: () => number;
}

/** Options of {@linkcode backUpCluster}. */
export interface ClusterBackupOptions {
  repository: TargetRepository;
  settings: Settings;
  /** Label of the newest backup that this node knows of; empty for none. */
  knownLabel: string;
}

/** A backup that was written. */
export interface WrittenBackup {
  label: string;
  saved: SavedCluster;
}

/**
 * Backs up the cluster: the nodes upload their volumes, this one uploads new images, and then writes the description with the records.
 * Only that makes it a backup. A volume that cannot be uploaded keeps the data of the previous one, and is named among the problems.
 */
export async function backUpCluster(
  parts: ClusterBackupParts,
  { repository, settings, knownLabel }: ClusterBackupOptions,
): Promise<WrittenBackup> {
  const { core, volumeRecords, nowMs } = parts;
  const { target: { url }, everySeconds, keep, keepDaily } = settings;
  const { signal } = repository;
  const before = await repository.list();
  const previous = backupsIn(before).at(-1);
  const mark = await claimTarget(repository, { ownership: settings, snapshots: before });
  // Otherwise a node that is cut off would hide the backups of the others behind its old records.
  if (
    !core.hasMajority && previous?.label.startsWith(`${mark.generation}.`) && previous.label !== knownLabel
  ) {
    throw targetError("unavailable", {
      url,
      reason: "members that this node cannot reach have written there",
    });
  }
  const label = nextLabel(before, { ...mark, nowMs: nowMs() });
  const [beganMs, records, versions] = [nowMs(), savedRecords(parts.records), loadedVersions(parts)];
  const registers = volumeRecords.registers().filter(({ holder }) => holder !== "");
  const standalone = core.list().filter(({ workload, workload: { sourceRequest } }) =>
    !hasEnded(workload) && sourceRequest !== undefined && isRecoverable(sourceRequest)
  );
  const nodeIds = new Set([
    ...registers.map(({ holder }) => holder),
    ...standalone.map(({ nodeId }) => nodeId),
  ]);
  const problems = await stageApplications(parts, { label, signal });
  const uploaded = await uploadAll(parts, { nodeIds, label, signal });
  problems.push(...uploaded.problems);
  for (const version of versions) {
    if (imageSnapshot(before, version.digest) !== undefined) continue;
    const reason = await uploadImage(version, { ...parts, repository, label });
    if (reason !== undefined && version.isNeeded) {
      problems.push(`image "${version.reference}" is missing: ${reason}`);
    }
  }

  const snapshots = await repository.list();
  await claimTarget(repository, { ownership: settings, snapshots });
  if (backupsIn(snapshots).at(-1)?.id !== previous?.id) {
    throw targetError("conflict", { url, reason: "another node has written a backup at the same time" });
  }
  const fresh = copiedVolumes(uploaded.volumes, { snapshots, label });
  // A volume that has moved meanwhile is missing too.
  const stale = registers.filter(({ id }) => !fresh.has(id) && volumeRecords.get(id)?.holder);
  const unasked = standalone.filter(({ nodeId }) => !uploaded.answered.has(nodeId));
  const earlier = stale.length + unasked.length > 0 ? await readEarlier(repository, previous) : undefined;
  const isPresent = ({ snapshot }: SavedVolume) => snapshots.some(({ id }) => id === snapshot);
  const volumes = [
    ...fresh.values(),
    ...stale.map(({ id, name, generation, epoch }) =>
      earlier?.volumes.find((each) => each.id === id && isPresent(each)) ??
        create(SavedVolumeSchema, { id, name, generation, epoch })
    ),
  ];
  if (stale.length > 0) {
    problems.unshift(`it lacks the current data of ${stale.map(({ name }) => `"${name}"`).join(", ")}`);
  }
  const workloads = new Map([
    ...earlier?.workloads.filter(({ id }) => unasked.some(({ workload }) => workload.id === id)) ?? [],
    ...uploaded.workloads,
  ].map((workload) => [workload.id, workload]));
  const images = versions.flatMap(({ digest, names }) => {
    const snapshot = imageSnapshot(snapshots, digest)?.id;
    return snapshot === undefined ? [] : { digest, names, snapshot };
  });
  const atMs = volumes.reduce((newestMs, each) => Math.max(newestMs, Number(each.atMs)), beganMs);
  const content = { records, volumes, images, workloads: [...workloads.values()], problems };
  return await commit({ ...content, atMs: BigInt(atMs), everySeconds, keep, keepDaily }, {
    repository,
    snapshots,
    label,
  });
}

/** Lets the nodes take the snapshots of each application at one moment. Returns the problems; those volumes get moments of their own. */
async function stageApplications(
  { core, apps, appVolumes, connect }: ClusterBackupParts,
  { label, signal }: { label: string; signal: AbortSignal },
): Promise<string[]> {
  const live = new Set(core.nodes().filter(({ life }) => life === "live").map(({ id }) => id));
  const places = new Semaphore(MAX_STAGED);
  const problems = await Promise.all(Array.from(apps.names, async (name) => {
    const holders = Map.groupBy(
      appVolumes.of(name)().filter(({ nodeId }) => live.has(nodeId)),
      ({ nodeId }) => nodeId,
    );
    if (holders.values().some((volumes) => volumes.length > MAX_MOMENT_VOLUMES)) return [];
    const tasks = new Map(Array.from(holders, ([nodeId, volumes]) => {
      const value = { label, volumes: volumes.map(({ name }) => name) };
      return [nodeId, { order: { case: "offsite" as const, value } }];
    }));
    return await places.run(() => runJointly(tasks, { connect, signal }), signal).then(
      () => [],
      (error) => [`the volumes of "${name}" are not of one moment: ${reasonOf(error)}`],
    );
  }));
  signal.throwIfAborted();
  return problems.flat();
}

/** Lets nodes upload. Only a full target is an error; all others become problems. */
async function uploadAll(
  { core, upload }: ClusterBackupParts,
  { nodeIds, label, signal }: { nodeIds: ReadonlySet<string>; label: string; signal: AbortSignal },
) {
  const all = { volumes: [] as SavedVolume[], workloads: [] as SavedWorkload[], problems: [] as string[] };
  const answered = new Set<string>();
  const nodes = new Map(core.nodes().map((node) => [node.id, node]));
  const places = new Semaphore(MAX_UPLOADS);
  let full: unknown;
  await Promise.all(Array.from(nodeIds, async (id) => {
    const { name = id, life, kind = "hypercore" } = nodes.get(id) ?? {};
    if (kind !== "hypercore") return;
    if (life !== "live") return void all.problems.push(`node "${name}" is unreachable`);
    try {
      const { volumes, workloads, problems } = await places.run(() => upload(id, { label, signal }), signal);
      answered.add(id);
      all.volumes.push(...volumes);
      all.workloads.push(...workloads);
      all.problems.push(...problems.map((problem) => `node "${name}": ${problem}`));
    } catch (error) {
      if (error instanceof RuntimeError && error.code === "exhausted") full = error;
      all.problems.push(`node "${name}": ${reasonOf(error)}`);
    }
  }));
  signal.throwIfAborted();
  if (full !== undefined) throw full;
  return { ...all, answered };
}

/** Returns the uploaded volumes that have arrived, by id, with the ids that their snapshots have in the target. */
function copiedVolumes(
  uploaded: readonly SavedVolume[],
  { snapshots, label }: { snapshots: readonly Snapshot[]; label: string },
): Map<string, SavedVolume> {
  const copies = new Map(
    snapshots.filter((each) => tagOf(each, "backup") === label).map(({ id, original }) => [original, id]),
  );
  // If two nodes have uploaded a volume, it has moved, and the later epoch counts.
  const inOrder = uploaded.toSorted((a, b) => a.generation - b.generation || a.epoch - b.epoch);
  return new Map(
    inOrder.filter(({ snapshot }) => copies.has(snapshot))
      .map((volume) => [volume.id, { ...volume, snapshot: copies.get(volume.snapshot)! }]),
  );
}

async function readEarlier(repository: TargetRepository, previous?: ClusterSnapshot) {
  return previous && await repository.readCluster(previous.id);
}

async function commit(
  content: MessageInitShape<typeof SavedClusterSchema>,
  { repository, snapshots, label }: {
    repository: TargetRepository;
    snapshots: readonly Snapshot[];
    label: string;
  },
): Promise<WrittenBackup> {
  const saved = create(SavedClusterSchema, content);
  const parts = new Set([...saved.volumes, ...saved.images].map(({ snapshot }) => snapshot));
  const earlier = snapshots.filter((each) => parts.has(each.id) && tagOf(each, "backup") !== label);
  const backup = { label, atMs: Number(saved.atMs), isComplete: saved.problems.length === 0 };
  await repository.writeCluster(saved, clusterTags(backup, earlier.map(({ id }) => id)));
  return { label, saved };
}
