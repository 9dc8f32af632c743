import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { removeAll } from "../../../runtime/lib/files.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { VolumeSource } from "../../storage/backups/backup_pass.ts";
import type { VolumeBackup } from "../../storage/backups/consistent_backup.ts";
import { isHash } from "../../storage/backups/repository.ts";
import { RepositoryStore } from "../../storage/backups/repository_store.ts";
import { Restic, type ResticNode } from "../../storage/backups/restic.ts";
import { withLastingLocks } from "./lasting_locks.ts";
import type { Target } from "./target.ts";
import type { TargetRepository } from "./target_repository.ts";

/**
 * File in the node's local staging repository that lists each volume's newest backup, as `[volume id,
 * snapshot, mount]`. Its presence also shows that the repository was fully created.
 */
const NEWEST_FILE = "newest.json";

export interface StagingOptions {
  /** This node's directory for offsite backups. */
  dir: string;
  /** Fraction of the disk that must stay free. */
  diskReserve: number;
}

/**
 * A restic repository on this node's own disk, in which volumes are backed up before they are copied to the
 * offsite target. This way, no workload is paused for a slow or unresponsive target. The repository keeps
 * only the newest snapshot of each volume, and can be deleted at any time.
 */
export class Staging {
  readonly restic: Restic;
  readonly path: string;
  /** Options with which {@linkcode restic} uses the repository. */
  readonly access: Pick<VolumeSource, "repository" | "files" | "password">;
  readonly #dir: string;
  readonly #store: RepositoryStore;
  readonly #writing = new Semaphore(1);
  #newest = new Map<string, VolumeBackup>();

  private constructor(
    { target }: TargetRepository,
    { dir, diskReserve, restic }: StagingOptions & { restic: Restic },
  ) {
    const repository = stagingName(target);
    this.#dir = dir;
    this.#store = new RepositoryStore(`${dir}/staging`, { reserve: diskReserve });
    this.restic = restic;
    this.path = `${this.#store.dir}/${repository}`;
    const files = withLastingLocks(this.#store.files(repository));
    this.access = { repository, files, password: target.recoveryKey };
  }

  /** Returns a runner for {@linkcode open}. Reusing it for all backups saves restic the derivation of the key. */
  static createRestic({ dir, resticProcesses }: StagingOptions & ResticNode): Restic {
    return new Restic(`${dir}/staging/cache`, { resticProcesses });
  }

  /**
   * Opens the staging repository for a target. Creates it if necessary, replacing any staging repository for
   * another target.
   */
  static async open(
    target: TargetRepository,
    options: StagingOptions & { restic: Restic },
  ): Promise<Staging> {
    const staging = new Staging(target, options);
    const newest = await newestFile(staging.path).read().catch(() => undefined); // An unreadable repository is made anew.
    if (newest === undefined) {
      await Staging.remove(options.dir);
      await target.createSource(staging.path);
      await staging.keep(new Map());
      return staging;
    }
    staging.#newest = newest;
    await staging.#store.clean();
    if ((await Array.fromAsync(staging.access.files.list("locks"))).length > 0) {
      await staging.restic.run(["unlock"], { ...staging.access, signal: target.signal });
    }
    return staging;
  }

  /** Deletes this node's staging repository, if there is one. */
  static async remove(dir: string): Promise<void> {
    await removeAll(`${dir}/staging`);
  }

  isFor(target: Target): boolean {
    return this.access.repository === stagingName(target);
  }

  /** Returns a volume's newest backup; undefined if it has none. */
  newestOf(volumeId: string): VolumeBackup | undefined {
    return this.#newest.get(volumeId);
  }

  /**
   * Records on disk which restic snapshot is each volume's newest one in the staging repository for offsite
   * backups. The keys of `snapshots` are volume ids.
   */
  async keep(snapshots: ReadonlyMap<string, VolumeBackup>): Promise<void> {
    using _turn = await this.#writing.acquire();
    this.#newest = new Map([...this.#newest, ...snapshots]);
    const rows = Array.from(this.#newest, ([id, { snapshot, mount }]) => [id, snapshot, mount]);
    await newestFile(this.path).write(rows);
  }

  /**
   * Deletes all snapshots in the staging repository and their data, except the newest snapshot of each of
   * these volumes.
   */
  async prune(volumeIds: ReadonlySet<string>, signal: AbortSignal): Promise<void> {
    const { files } = this.access;
    this.#newest = new Map([...this.#newest].filter(([id]) => volumeIds.has(id)));
    await this.keep(new Map());
    const kept = new Set(this.#newest.values().map(({ snapshot }) => snapshot));
    const old = (await Array.fromAsync(files.list("snapshots"))).filter(({ name }) => !kept.has(name));
    for (const file of old) await files.remove(file);
    if (old.length > 0) await this.restic.run(["prune"], { ...this.access, signal });
  }

  /**
   * Deletes the staging repository after an error that suggests that it is damaged. The next backup reads all
   * files again.
   */
  async discard(): Promise<void> {
    await removeAll(`${this.path}/${NEWEST_FILE}`);
    await Staging.remove(this.#dir);
  }
}

function stagingName({ url, recoveryKey }: Target): string {
  return `offsite@${sha256Hex(`${url}\n${recoveryKey}`).slice(0, 16)}`;
}

/** Returns the file that lists each volume's newest backup. */
function newestFile(dir: string): JsonFile<Map<string, VolumeBackup>, string[][]> {
  return new JsonFile(`${dir}/${NEWEST_FILE}`, {
    onDamage: () => undefined,
    decode(rows) {
      if (!rows.every(([, snapshot]) => isHash(snapshot))) throw new Error("a snapshot has an invalid id");
      return new Map(rows.map(([id, snapshot, mount = ""]) => [id, { snapshot, mount }]));
    },
  });
}
