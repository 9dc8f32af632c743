import type { SavedVolume, SetOffsiteRequest } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import type { Principal } from "../../rpc/principal.ts";
import { checkNewVolumeName, checkVolumeRole } from "../../storage/volumes/managed_directory_access.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { exists, isDirectory, isUnusedDirectory } from "../../../runtime/lib/files.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { UNDECODED, UNDECODED_REASON } from "../../../runtime/lib/text_files/decode.ts";
import { nameWithTime, ownerOfResource } from "../../../runtime/volumes/names.ts";
import type { BackedUpVolume } from "../../storage/backups/backup_records.ts";
import type { ReadableSnapshot, ResticNode } from "../../storage/backups/restic.ts";
import { MAX_BACKUP_SECONDS, MAX_KEPT_BACKUPS, MIN_BACKUP_SECONDS } from "../../spec/backup_plan.ts";
import { inRange } from "../../spec/invalid.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { Restore } from "../../storage/volumes/restores.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { DEFAULT_OFFSITE, MIN_KEY_LENGTH } from "./limits.ts";
import { type OffsiteRecords, QUARANTINED, type Settings } from "./offsite_records.ts";
import { claimTarget, mayWrite, newOwnership, TargetRepository } from "./target_repository.ts";
import { backupsIn, isPartOf, newestMark, type Snapshot, tagOf } from "./snapshots.ts";
import { mirroringOf } from "./saved_mirroring.ts";
import type { BackupContext } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { indexAsOf, type OffsiteBackup } from "../../storage/backups/catalog.ts";
import { newRecoveryKey, parseTargetAddress, type Target, targetError } from "./target.ts";
import type { Scope } from "../../rpc/scope.ts";
import type { NameOwners } from "../../trust/usage/owners.ts";
import { wantsImage } from "../../storage/volumes/core/mirroring.ts";

export interface OffsiteOptions extends ResticNode {
  dataDir: string;
  /** This node's directory for offsite backups. */
  dir: string;
  offsiteRecords: OffsiteRecords;
  volumes: Pick<NodeVolumes, "create" | "operations">;
  volumeRecords: Pick<VolumeRecords, "holders">;
  owners: Pick<NameOwners, "purgedAtMs">;
  /** Clock that decides when backups are due, in milliseconds since the Unix epoch. */
  scheduleClock: () => number;
  /** Aborts when the agent stops. */
  signal: AbortSignal;
}

/** State of the offsite backups. All times are in milliseconds since the Unix epoch. */
export interface OffsiteState {
  /** Address of the offsite target, without credentials. */
  target: string;
  everyMs: number;
  /** Time of the latest change of the settings. */
  setAtMs: number;
  /** Time of the newest complete backup; absent until there is one. */
  completeAtMs?: number;
  /** Why the latest backup attempt failed or is incomplete; empty after a success. */
  problem: string;
  /** Whether there has been no complete backup for two backup intervals. */
  isLate: boolean;
  /** Time of each volume's data in the newest backup, by volume id. */
  volumes: ReadonlyMap<string, number>;
}

/**
 * Selects a backup of a volume: the newest backup at or before `atMs`, in milliseconds since the Unix epoch.
 */
export interface BackupChoice {
  atMs?: number;
  /** Limits the choice to the backups that a token with this scope may read. */
  scope?: Pick<Scope, "owns">;
  signal: AbortSignal;
}

/**
 * Parameters for finding a backup among the restic snapshots of an offsite repository, which the caller has
 * already listed.
 */
interface BackupSearch extends Pick<BackupChoice, "atMs" | "scope"> {
  repository: TargetRepository;
  snapshots: Snapshot[];
}

/** The cluster's offsite target: its settings, its state, and access to the backups of individual volumes. */
export class Offsite {
  readonly #options: OffsiteOptions;
  readonly #changes = new KeyedLock();

  constructor(options: OffsiteOptions) {
    this.#options = options;
  }

  /**
   * Returns the state of the offsite backups according to the records, without contacting the target. Returns
   * undefined if no target is set.
   */
  state(): OffsiteState | undefined {
    const { offsiteRecords, scheduleClock } = this.#options;
    const settings = offsiteRecords.settings();
    if (settings === undefined) return undefined;
    const { url, volumesAtMs, ...progress } = offsiteRecords.progress(settings.target);
    const problem = offsiteRecords.isQuarantined ? QUARANTINED : progress.problem;
    const [everyMs, setAtMs] = [settings.everySeconds * 1000, Number(settings.setAtMs)];
    const completeAtMs = Number(progress.completeAtMs) || undefined;
    const isLate = Math.abs(scheduleClock() - (completeAtMs ?? setAtMs)) > 2 * everyMs;
    const volumes = new Map(Object.entries(volumesAtMs).map(([id, atMs]) => [id, Number(atMs)]));
    return { target: url, everyMs, setAtMs, completeAtMs, problem, isLate, volumes };
  }

  /**
   * Sets the offsite backup target, or changes its settings. Returns the recovery key if a new one was
   * generated. Throws `invalid`, the errors of the target, or `precondition` if another cluster writes to the
   * target. Nothing is changed if it throws.
   */
  set(request: SetOffsiteRequest, signal: AbortSignal): Promise<string | undefined> {
    return this.#changes.run("", async () => {
      const { offsiteRecords, scheduleClock } = this.#options;
      offsiteRecords.requireConfirmed("change the offsite backups");
      const given = request.target?.url ? request.target : undefined;
      const before = given
        ? offsiteRecords.settings()
        : offsiteRecords.required("change the offsite backups");
      const schedule = scheduleOf(request, before ?? DEFAULT_OFFSITE);
      const knownKey = request.target?.recoveryKey || before?.target.recoveryKey;
      const target = {
        ...withCredentials(request.target, before?.target),
        recoveryKey: knownKey ?? newRecoveryKey(),
      };
      const isPrepared = given === undefined && !request.takeOver && isSameAccess(target, before!.target);
      const access = isPrepared ? before! : await this.#prepare(target, {
        before,
        takesOver: request.takeOver,
        isKeyGiven: Boolean(request.target?.recoveryKey),
        signal,
      });
      await offsiteRecords.putSettings({ ...access, ...schedule, setAtMs: BigInt(scheduleClock()) });
      return knownKey === undefined ? target.recoveryKey : undefined;
    }, { signal });
  }

  /**
   * Gives the offsite repository a new owner id, and writes it to the repository's ownership marker. Nodes
   * that were declared lost have only the old id, and so stop writing there. Call this after those nodes were
   * revoked, so that they never learn the new id.
   *
   * If the marker cannot be written now, returns the reason, and the next backup writes it.
   */
  markTarget(signal: AbortSignal): Promise<string | undefined> {
    return this.#changes.run("", async () => {
      const { dir, resticProcesses, offsiteRecords } = this.#options;
      const before = offsiteRecords.settings();
      if (before === undefined) return undefined;
      const ownership = newOwnership([before.owner, ...before.formerOwners]);
      await offsiteRecords.putSettings({ ...before, ...ownership });
      try {
        await using repository = await TargetRepository.open(before.target, {
          dir,
          resticProcesses,
          signal,
        });
        await claimTarget(repository, { ownership, snapshots: await repository.list() });
      } catch (error) {
        return reasonOf(error);
      }
    });
  }

  /**
   * Finds an offsite backup of a volume. Returns the backup's time, and the means to restore its data. Throws
   * `not-found` if there is none, and passes on errors in accessing the offsite repository.
   */
  async openBackup(
    volume: BackedUpVolume,
    { atMs, isExact, signal }: BackupChoice & { isExact?: boolean },
  ): Promise<Omit<Restore, "register">> {
    await using repository = await this.#open(volume.name, signal);
    const backup = await this.#openBackup(volume, { repository, snapshots: await repository.list(), atMs });
    if (isExact && backup.atMs !== atMs) throw notRestored(volume.name, "that offsite backup is gone");
    return backup;
  }

  /** Lists the offsite backups and their volumes. Implements `OffsiteBackups.listBackups`. */
  async listBackups(signal: AbortSignal, scope?: BackupChoice["scope"]): Promise<OffsiteBackup[]> {
    await using repository = await this.#openFor("list the offsite backups", signal);
    const snapshots = await repository.list();
    const names = new Map(snapshots.map((each) => [tagOf(each, "id"), tagOf(each, "volume")]));
    return backupsIn(snapshots).map(({ id: backupId, volumesAtMs, withImages }) => ({
      id: backupId,
      volumes: Array.from(
        volumesAtMs,
        ([id, atMs]) => ({ id, name: names.get(id) ?? id, atMs, hasImages: withImages.has(id) }),
      ).filter((volume) => this.#isReadable(volume, scope)),
    }));
  }

  /**
   * Returns where each volume was and what used it at the time of an offsite backup, by volume id. Implements
   * `OffsiteBackups.readContexts`.
   */
  async readContexts(backupId: string, signal: AbortSignal): Promise<Map<string, BackupContext>> {
    await using repository = await this.#openFor("read the offsite backup", signal);
    const { volumes } = await repository.readCluster(backupId);
    return new Map(volumes.flatMap(({ id, context }) => context === undefined ? [] : [[id, context]]));
  }

  /**
   * Creates a volume on this node from an offsite backup. A name refers to the existing volume with that
   * name, or else to a removed volume. Throws like {@linkcode openBackup}, and `precondition` if `newName` is
   * taken or several volumes match.
   */
  async restore(
    nameOrId: string,
    { newName, atMs: wantedMs, client, scope, signal }: BackupChoice & {
      newName?: string;
      client?: Principal;
    },
  ): Promise<{ name: string; atMs: number }> {
    const { volumes, volumeRecords } = this.#options;
    await using repository = await this.#open(nameOrId, signal);
    const snapshots = this.#readable(await repository.list(), scope);
    const volume = findVolume(nameOrId, { snapshots, holders: volumeRecords.holders(nameOrId) });
    checkVolumeRole(volume.name, { verb: "restore", client });
    checkNewVolumeName(newName ?? "", client);
    const { content, atMs, isImage } = await this.#openBackup(volume, {
      repository,
      snapshots,
      atMs: wantedMs,
      scope,
    });
    const isTaken = volumeRecords.holders(volume.name).length > 0;
    const name = newName ?? (isTaken ? nameWithTime(volume.name, atMs) : volume.name);
    await volumes.create(name, content, { isImage });
    return { name, atMs };
  }

  /**
   * Opens the backup of a volume for reading individual files. `nameOrId` is resolved as in {@linkcode
   * restore}. Throws like {@linkcode openBackup}.
   */
  async openSnapshot(nameOrId: string, { atMs, scope, signal }: BackupChoice): Promise<ReadableSnapshot> {
    const { dir, resticProcesses, volumeRecords } = this.#options;
    await using repository = await this.#open(nameOrId, signal);
    const snapshots = this.#readable(await repository.list(), scope);
    const volume = findVolume(nameOrId, { snapshots, holders: volumeRecords.holders(nameOrId) });
    const saved = await this.#findSaved(volume, { repository, snapshots, atMs, scope });
    return {
      id: saved.snapshot,
      volume: volume.name,
      atMs: Number(saved.atMs),
      async read(args, { onStdout, signal }) {
        await using again = await TargetRepository.open(repository.target, {
          dir,
          resticProcesses,
          signal,
        });
        await again.read(args, onStdout);
      },
    };
  }

  /** Reports whether a client may read the backup of a volume. A scope gets none of a name's former owner. */
  #isReadable({ name, atMs }: { name: string; atMs: number }, scope: BackupChoice["scope"]): boolean {
    if (scope === undefined) return true;
    return scope.owns(name) && atMs > this.#options.owners.purgedAtMs(ownerOfResource(name));
  }

  /** Returns the snapshots without those of the volumes of which a client may read no backup. */
  #readable(snapshots: Snapshot[], scope: BackupChoice["scope"]): Snapshot[] {
    if (scope === undefined) return snapshots;
    const newestMs = new Map(backupsIn(snapshots).flatMap(({ volumesAtMs }) => [...volumesAtMs]));
    return snapshots.filter((each) => {
      const name = tagOf(each, "volume");
      return name === undefined ||
        this.#isReadable({ name, atMs: newestMs.get(tagOf(each, "id") ?? "") ?? 0 }, scope);
    });
  }

  #open(volume: string, signal: AbortSignal): Promise<TargetRepository> {
    return this.#openFor(`restore volume "${volume.slice(0, 128)}"`, signal);
  }

  #openFor(action: string, signal: AbortSignal): Promise<TargetRepository> {
    const { dir, resticProcesses, offsiteRecords } = this.#options;
    const { target } = offsiteRecords.required(action);
    return TargetRepository.open(target, { dir, resticProcesses, signal });
  }

  async #findSaved(
    { id, name }: BackedUpVolume,
    { repository, snapshots, atMs = Infinity, scope }: BackupSearch,
  ): Promise<SavedVolume> {
    const own = snapshots.filter((snapshot) => tagOf(snapshot, "id") === id);
    const backups = backupsIn(snapshots)
      .filter((backup) => backup.volumesAtMs.has(id) && own.some((each) => isPartOf(each, backup)))
      .map((backup) => ({ ...backup, atMs: backup.volumesAtMs.get(id)! }))
      .filter((backup) => this.#isReadable({ name, atMs: backup.atMs }, scope));
    const backup = backups[indexAsOf(backups, atMs)];
    const saved = backup && (await repository.readCluster(backup.id)).volumes.find((each) => each.id === id);
    if (saved === undefined) {
      const tooYoung =
        `all its offsite backups are newer than the requested time; "backup offsite status --json" lists the times`;
      throw notRestored(name, backups.length > 0 ? tooYoung : NO_BACKUP);
    }
    return saved;
  }

  async #openBackup(
    { id, name }: BackedUpVolume,
    search: BackupSearch,
  ): Promise<Omit<Restore, "register"> & { isImage: boolean }> {
    const saved = await this.#findSaved({ id, name }, search);
    const { repository } = search;
    const { snapshot, workload, target } = saved;
    const sizeBytes = await repository.sizeOf(snapshot);
    const openAgain = () =>
      TargetRepository.open(repository.target, {
        dir: this.#options.dir,
        resticProcesses: repository.resticProcesses,
        signal: repository.signal,
      });
    const directoriesAmong = async (paths: readonly string[]) => {
      await using again = await openAgain();
      return await again.directoriesIn(snapshot, paths);
    };
    const fill = async (dir: string, signal?: AbortSignal) => {
      await using again = await openAgain();
      using operation = this.#options.volumes.operations.begin(name, {
        kind: "restore",
        totalBytes: sizeBytes,
      });
      await again.restore(snapshot, dir, { onProgress: operation.report, signal });
    };
    return {
      atMs: Number(saved.atMs),
      isImage: wantsImage(saved.mirroring),
      mirroring: mirroringOf(saved),
      content: { workload, target, sizeBytes, directoriesAmong, fill },
    };
  }

  /**
   * Creates the backup repository at an offsite target. If the repository exists, checks that this cluster
   * may write to it.
   */
  async #prepare(
    target: Target,
    { before, takesOver, isKeyGiven, signal }: {
      before: Settings | undefined;
      takesOver: boolean;
      isKeyGiven: boolean;
      signal: AbortSignal;
    },
  ): Promise<Pick<Settings, "target" | "owner" | "formerOwners">> {
    const { dir, resticProcesses, dataDir } = this.#options;
    const { url } = target;
    const refuse = (reason: string) => targetError("precondition", { url, reason });
    const inUse = () =>
      refuse(
        'it has the backups of another cluster. To restore that cluster, run "hypercore backup recover". To write there anyway, add --key-file and --take-over; ' +
          "the other cluster can then no longer back up there, and its backups are deleted as they expire",
      );
    if (parseTargetAddress(url).kind === "folder") await requireDirectory(url, dataDir);
    await using repository = await TargetRepository.open(target, { dir, resticProcesses, signal });
    let { owner, formerOwners } = before ?? newOwnership([]);
    const snapshots = await repository.list().catch((error) => {
      if (!(error instanceof RuntimeError)) throw error;
      if (error.code === "not-found") return undefined;
      throw error.code === "invalid" && !isKeyGiven ? inUse() : error;
    });
    if (snapshots === undefined) {
      if (target.recoveryKey.length < MIN_KEY_LENGTH) {
        throw targetError("invalid", {
          url,
          reason: `a new recovery key needs at least ${MIN_KEY_LENGTH} characters`,
        });
      }
      // 0.5.0 accepted such a key on standard input. It still opens its repository, and serves the cluster's next target.
      if (isKeyGiven && target.recoveryKey.includes(UNDECODED)) {
        throw targetError("invalid", { url, reason: `the new recovery key ${UNDECODED_REASON}` });
      }
      // Do not let the client abort the creation of the repository. The repository could then exist without
      // anybody having its key.
      await using creator = await TargetRepository.open(
        { ...target, hostKey: await repository.hostKey() },
        { dir, resticProcesses, signal: this.#options.signal },
      );
      await creator.create();
    } else {
      const mark = newestMark(snapshots);
      if (!mayWrite({ owner, formerOwners }, mark)) {
        if (!takesOver) throw inUse();
        ({ owner, formerOwners } = newOwnership([mark!.owner]));
      }
      await claimTarget(repository, { ownership: { owner, formerOwners }, snapshots });
    }
    return { target: { ...target, hostKey: await repository.hostKey() }, owner, formerOwners };
  }
}

const NO_BACKUP = "it has no offsite backup";

function notRestored(name: string, reason: string): RuntimeError {
  return cannot(`restore volume "${name.slice(0, 128)}"`, "not-found", reason);
}

function findVolume(
  nameOrId: string,
  { snapshots, holders }: { snapshots: readonly Snapshot[]; holders: readonly BackedUpVolume[] },
): BackedUpVolume {
  const names = new Map(snapshots.map((each) => [tagOf(each, "id"), tagOf(each, "volume")]));
  if (names.has(nameOrId)) return { id: nameOrId, name: names.get(nameOrId)! };
  const ids = [...names].flatMap(([id, name]) => name === nameOrId ? id! : []);
  const meant = holders.length === 0 ? ids : ids.filter((id) => holders.some((holder) => holder.id === id));
  if (meant.length === 1) return { id: meant[0], name: nameOrId };
  if (meant.length > 1) {
    const reason = `several volumes have had this name; give the id ${meant.join(" or ")}`;
    throw cannot(`restore volume "${nameOrId}"`, "precondition", reason);
  }
  const hint = ids.length === 0
    ? ""
    : `; for the backups of a removed volume with this name, give that volume's id ${ids.join(" or ")}`;
  throw notRestored(nameOrId, `${NO_BACKUP}${hint}`);
}

/**
 * Returns the interval and retention settings for offsite backups that a request asks for. Omitted values are
 * taken from `before`. Throws `invalid`.
 */
function scheduleOf(
  request: SetOffsiteRequest,
  before: Pick<Settings, "everySeconds" | "keep" | "keepDaily">,
) {
  return {
    everySeconds: inRange(request.everySeconds || before.everySeconds, {
      field: "every_seconds",
      min: MIN_BACKUP_SECONDS,
      max: MAX_BACKUP_SECONDS,
    }),
    keep: inRange(request.keep || before.keep, { field: "keep", min: 1, max: MAX_KEPT_BACKUPS }),
    keepDaily: inRange(request.keepDaily ?? before.keepDaily, {
      field: "keep_daily",
      min: 0,
      max: MAX_KEPT_BACKUPS,
    }),
  };
}

/**
 * Returns the offsite backup target that a request specifies. Credentials that the request omits are taken
 * from the previous target, unless the address has changed.
 */
function withCredentials(given: Target | undefined, before: Target | undefined): Omit<Target, "recoveryKey"> {
  const { credentials = {}, sshKey = "" } = given ?? {};
  const url = given?.url || before!.url;
  const same = url === before?.url ? before : undefined;
  return {
    url,
    credentials: Object.keys(credentials).length > 0 ? credentials : same?.credentials ?? {},
    sshKey: sshKey || (same?.sshKey ?? ""),
    hostKey: given?.url ? given.hostKey : before!.hostKey,
  };
}

function isSameAccess(a: Target, b: Target): boolean {
  return a.sshKey === b.sshKey && a.recoveryKey === b.recoveryKey &&
    JSON.stringify(a.credentials) === JSON.stringify(b.credentials);
}

/**
 * Throws `precondition` unless the directory exists, lies outside the data directory, and is either empty or
 * a restic repository. A missing directory is not created, because it often means that a disk is not mounted.
 */
async function requireDirectory(url: string, dataDir: string): Promise<void> {
  const path = await Deno.realPath(url).catch(() => undefined); // `path` is undefined if the directory does not exist.
  const reason = path === undefined || !(await Deno.stat(path)).isDirectory
    ? "it is not a directory on this node; create or mount it first"
    : `${path}/`.startsWith(`${await Deno.realPath(dataDir)}/`)
    ? "it is in the data directory of this node"
    : !await isUnusedDirectory(path) && !(await exists(`${path}/config`) && await isDirectory(`${path}/keys`))
    ? "it is neither empty nor a restic repository; create an empty directory for the backups"
    : undefined;
  if (reason !== undefined) throw targetError("precondition", { url, reason });
}
