import { randomBytes } from "node:crypto";
import { fromJsonString, toJsonString } from "@bufbuild/protobuf";
import { type SavedCluster, SavedClusterSchema } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { type CommandRequest, OutputTooLong, runCommand } from "../../../runtime/lib/command.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { makeDirectory, removeAll } from "../../../runtime/lib/files.ts";
import { formatRefusal, FORMATS } from "../../../runtime/lib/formats.ts";
import { authorityPaths, outboundEnvironment } from "../../../runtime/lib/proxy_settings.ts";
import { digHoles } from "../../../runtime/volumes/holes.ts";
import type { Command } from "../../../runtime/volumes/sandbox.ts";
import { READ_PARTS } from "../../storage/backups/integrity/schedule.ts";
import { RESTIC_IDLE_MS } from "../../storage/backups/limits.ts";
import { snapshotArgument } from "../../storage/backups/repository.ts";
import {
  confinedRestic,
  FRUGAL_ENV,
  KILLED,
  makeDataDirectory,
  plainErrors,
  type ResticNode,
} from "../../storage/backups/restic.ts";
import { ResticProcesses } from "../../storage/backups/restic_processes.ts";
import { type Damage, LOST_FILE, parseDamage } from "./integrity.ts";
import { MAX_FORMER_OWNERS, MAX_QUERY_BYTES, MAX_TARGET_RETRIES, QUERY_TIMEOUT_MS } from "./limits.ts";
import type { Settings } from "./offsite_records.ts";
import {
  backupsIn,
  type Mark,
  markTags,
  newestMark,
  parseSnapshots,
  type Snapshot,
  SNAPSHOT_HOST,
  tagOf,
} from "./snapshots.ts";
import { checkTarget, parseTargetAddress, type Target, targetError } from "./target.ts";
import {
  type OnPacks,
  type ResticWatch,
  STATUS_ENV,
  watchCopy,
  watchRestore,
} from "../../storage/backups/restic_progress.ts";
import { OldResticError, requireRestic, type ResticFeatures } from "../../storage/backups/restic_version.ts";
import { directoriesInSnapshot } from "../../storage/backups/restorer.ts";
import { restoredSize, sparseRestore } from "../../storage/backups/sparse_files.ts";
import type { OnProgress } from "../../../runtime/lib/progress.ts";

const CLUSTER_FILE = "cluster.json";
/** File to which ssh writes its errors. It is needed because restic can exit before it has relayed them. */
const SSH_LOG = "ssh_log";
/** Maximum number of snapshot ids in the arguments of one process. */
const IDS_AT_ONCE = 1_000;
/** Number of characters at the end of restic's error output that are examined. */
const STDERR_LENGTH = 65_536;
/**
 * Host files that restic and ssh need to resolve a server's name, verify its certificate, and look up the
 * local user.
 */
const NETWORK_FILES = [
  "hosts",
  "resolv.conf",
  "nsswitch.conf",
  "passwd",
  "ssl/certs",
  "ca-certificates",
  "pki/tls/certs",
  "pki/ca-trust",
]
  .map((name) => `/etc/${name}`);
/**
 * Matches errors that mean that the target is full. SFTP has no error code for a full disk, so OpenSSH fails
 * the write with the generic SSH_FX_FAILURE.
 */
const FULL =
  /no space left|quota|insufficient storage|storage ?full|minimum free|\(507\)|Write.*SSH_FX_FAILURE/i;
const MISSING = /does not exist|no such file|not found|\(404\)/i;
const RETRY = /^(.+?) returned error, retrying after [^:]+: /;
/** Matches the S3 error for a bucket that does not exist. `restic init` creates the bucket. */
const NO_BUCKET = /NoSuchBucket|bucket (does not exist|not found)/i;
/** Matches the S3 errors for an unknown key id and for a wrong secret key. */
const WRONG_S3_KEY = /access key id you provided does not exist|signature we calculated does not match/i;
const MAX_REASON_LENGTH = 300;

export interface TargetRepositoryOptions extends ResticNode {
  /** This node's directory for offsite backups. */
  dir: string;
  /** Aborts all operations on the repository. */
  signal: AbortSignal;
}

type Run = Partial<Pick<CommandRequest, "env" | "stdin" | "onStdout" | "timeoutMs" | "signal">> & {
  /** Runs restic in a sandbox, in which this directory and the cache are the only writable directories. */
  writable?: string;
  /** Path of a second, local repository that the command also uses. */
  source?: string;
  watch?: ResticWatch;
};

/**
 * The restic repository in an offsite target. Credentials are passed to restic in its environment, and to ssh
 * in files that only root can read. Methods throw the errors of {@linkcode resticFailure}.
 */
export class TargetRepository implements AsyncDisposable {
  /** Working directory of restic, also for temporary files. Disposal removes it. */
  readonly workDir: string;
  readonly target: Target;
  readonly signal: AbortSignal;
  readonly resticProcesses: ResticProcesses;
  readonly #cacheDir: string;
  #features: ResticFeatures | undefined;

  private constructor(target: Target, { dir, signal, resticProcesses }: TargetRepositoryOptions) {
    this.resticProcesses = resticProcesses ?? new ResticProcesses();
    this.target = target;
    this.signal = signal;
    this.workDir = `${dir}/tmp/${crypto.randomUUID()}`;
    this.#cacheDir = `${dir}/cache/target`;
  }

  /**
   * Prepares to use the offsite repository that `target` describes, without contacting it. Throws `invalid`.
   */
  static async open(target: Target, options: TargetRepositoryOptions): Promise<TargetRepository> {
    checkTarget(target);
    const repository = new TargetRepository(target, options);
    await Deno.mkdir(repository.workDir, { recursive: true, mode: 0o700 });
    await repository.#configureSsh();
    return repository;
  }

  /** Removes the working directories that an earlier run of the agent has left. */
  static async clean(dir: string): Promise<void> {
    await removeAll(`${dir}/tmp`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await removeAll(this.workDir);
  }

  /**
   * Returns the host key of the SFTP server, which is known after the first operation. Returns an empty
   * string for other kinds of targets.
   */
  async hostKey(): Promise<string> {
    const isSftp = parseTargetAddress(this.target.url).kind === "sftp";
    return isSftp ? await Deno.readTextFile(`${this.workDir}/known_hosts`) : "";
  }

  /** Creates the repository. Fails if it already exists. */
  async create(): Promise<void> {
    const { url } = this.target;
    // If the repository is a local directory, create that directory before running `restic init`. restic
    // would create a missing directory only inside its sandbox.
    if (parseTargetAddress(url).kind === "folder") await makeDirectory(url, { mode: 0o700 });
    await this.#run(["init"], { timeoutMs: QUERY_TIMEOUT_MS });
  }

  /**
   * Creates a local repository with the same chunker parameters as the target, so that snapshots copied from
   * it are deduplicated in the target.
   */
  async createSource(path: string): Promise<void> {
    await makeDirectory(path, { mode: 0o700 });
    const env = { RESTIC_REPOSITORY: path, ...this.#source(this.#address()) };
    await this.#run(["init", "--copy-chunker-params"], { env, source: path, timeoutMs: QUERY_TIMEOUT_MS });
  }

  /**
   * Lists the restic snapshots in the offsite repository. Every use of that repository starts with this call.
   * Throws `precondition` if a snapshot has a format that this version cannot read.
   */
  async list(): Promise<Snapshot[]> {
    const snapshots = parseSnapshots(
      await this.#run(["snapshots", "--no-lock", "--json"], { timeoutMs: QUERY_TIMEOUT_MS }),
    );
    for (const snapshot of snapshots) {
      const reason = formatRefusal("offsite", tagOf(snapshot, "format"));
      if (reason !== undefined) throw targetError("precondition", { url: this.target.url, reason });
    }
    return snapshots;
  }

  async mark(mark: Mark): Promise<void> {
    const args = ["--stdin", "--stdin-filename", "mark"];
    await this.#backUp(args, markTags(mark), { stdin: `${mark.owner}\n`, timeoutMs: QUERY_TIMEOUT_MS });
  }

  async writeCluster(cluster: SavedCluster, tags: readonly string[]): Promise<void> {
    const stdin = toJsonString(SavedClusterSchema, cluster, { prettySpaces: 1 });
    await this.#backUp(["--stdin", "--stdin-filename", CLUSTER_FILE], tags, { stdin });
  }

  async readCluster(snapshot: string): Promise<SavedCluster> {
    const json = await this.#run(["dump", "--no-lock", snapshotArgument(snapshot), CLUSTER_FILE]);
    return fromJsonString(SavedClusterSchema, json, { ignoreUnknownFields: true });
  }

  /**
   * Backs up one file of the working directory to the offsite repository, as a restic snapshot with the given
   * tags.
   */
  async writeFile(name: string, tags: readonly string[]): Promise<void> {
    await this.#backUp([name], tags);
  }

  /** Copies snapshots to the target from a local repository that {@linkcode createSource} has created. */
  async copyFrom(
    path: string,
    snapshots: readonly string[],
    { onPacks }: { onPacks: OnPacks },
  ): Promise<void> {
    for (const ids of batches(snapshots)) {
      await this.#run(["copy", "--quiet=false", ...ids], {
        env: this.#source(path),
        source: path,
        watch: watchCopy(onPacks),
      });
    }
  }

  /** Returns the disk space that is needed to restore a snapshot, in bytes. */
  sizeOf(snapshot: string): Promise<number> {
    return restoredSize(snapshot, (args, onStdout) => this.#run(args, { onStdout }));
  }

  /** Returns those of the paths that are directories in a volume's snapshot. */
  directoriesIn(snapshot: string, paths: readonly string[]): Promise<string[]> {
    return directoriesInSnapshot(snapshot, {
      paths,
      read: (args, onStdout) => this.#run(args, { onStdout }),
    });
  }

  /** Restores the directory `data` of a volume's snapshot into an empty directory. */
  async restore(
    snapshot: string,
    dir: string,
    { onProgress, signal }: { onProgress?: OnProgress; signal?: AbortSignal } = {},
  ): Promise<void> {
    const watch = onProgress && watchRestore(onProgress);
    await this.#restore(snapshot, { dir, writable: await makeDataDirectory(dir), watch, signal });
  }

  /**
   * Restores a snapshot that {@linkcode writeFile} has stored. The file goes into a subdirectory of the
   * working directory that is named after the snapshot.
   */
  async restoreFile(snapshot: string): Promise<void> {
    const dir = `${this.workDir}/${snapshotArgument(snapshot)}`;
    await Deno.mkdir(dir, { recursive: true });
    await this.#restore(snapshot, { dir, writable: dir });
  }

  async #restore(
    snapshot: string,
    { dir, writable, ...run }: Run & { dir: string; writable: string },
  ): Promise<void> {
    await this.#run(["restore", "--no-lock", "--target", dir, snapshotArgument(snapshot)], {
      writable,
      ...run,
    })
      .catch(
        (error) => {
          if (!(error instanceof RuntimeError && error.code === "exhausted")) throw error;
          throw cannot("restore a backup", "exhausted", "the disk of this node is full", { cause: error });
        },
      );
    await digHoles(writable, this.signal);
  }

  /** Runs a restic command that lists or prints files of a snapshot, in the same sandbox as a restore. */
  async read(args: readonly string[], onStdout: CommandRequest["onStdout"]): Promise<void> {
    await this.#run(args, { onStdout, writable: await makeDataDirectory(this.workDir) });
  }

  async forget(snapshots: readonly string[]): Promise<void> {
    for (const ids of batches(snapshots)) await this.#run(["forget", ...ids]);
  }

  /** Deletes the data that no snapshot refers to. */
  async prune(): Promise<void> {
    await this.#run(["prune", "--cleanup-cache"]);
  }

  /**
   * Checks that all data of all snapshots is in files that exist and have the right size. With `part`, from 1 to
   * {@linkcode READ_PARTS}, also downloads and verifies that part of the files. Returns undefined if nothing is damaged.
   */
  async check(part?: number): Promise<Damage | undefined> {
    // Without --with-cache, restic downloads all metadata into a temporary cache, which it leaves behind if
    // it is killed. Put that cache in the working directory.
    const [flag, env] = part === undefined
      ? ["--with-cache"]
      : [`--read-data-subset=${part}/${READ_PARTS}`, { RESTIC_CACHE_DIR: this.workDir }];
    const { isOk, stderr } = await this.#spawn(["check", "--no-lock", flag], { env });
    if (isOk) return undefined;
    const wholeLines = stderr.length < STDERR_LENGTH ? stderr : stderr.slice(stderr.indexOf("\n"));
    const damage = parseDamage(withoutCredentials(wholeLines, this.target));
    if (damage === undefined) throw resticFailure(stderr, this.target);
    return damage;
  }

  /**
   * Rebuilds the index from the files that exist, so that later backups upload the lost data again. Deletes
   * no data.
   */
  async repairIndex(): Promise<void> {
    // Use the old name of this restic command, because its new name, `repair index`, needs restic 0.16.
    await this.#run(["rebuild-index"]);
  }

  async #backUp(args: readonly string[], tags: readonly string[], run: Run = {}): Promise<void> {
    const all = [...tags, `format=${FORMATS.offsite}`];
    const options = ["--force", "--host", SNAPSHOT_HOST, ...all.flatMap((tag) => ["--tag", tag])];
    await this.#run(["backup", ...options, ...args], run);
  }

  async #run(args: readonly string[], run: Run = {}): Promise<string> {
    let result = await this.#spawn(args, run);
    if (!result.isOk && resticFailure(result.stderr, this.target).code === "conflict") {
      // The repository is locked, so remove stale locks and try again. `restic unlock` removes only the locks
      // of processes that have exited, or have not refreshed their lock for half an hour.
      await this.#spawn(["unlock"], { timeoutMs: QUERY_TIMEOUT_MS });
      result = await this.#spawn(args, run);
    }
    if (result.isOk) return result.stdout;
    throw resticFailure(result.stderr, this.target);
  }

  async #spawn(args: readonly string[], { env, writable, source, watch, signal, ...run }: Run) {
    const { url, credentials, recoveryKey } = this.target;
    const hopeless = new AbortController();
    using scope = new AbortScope([this.signal, signal, hopeless.signal]);
    const isSftp = parseTargetAddress(url).kind === "sftp";
    const ssh = isSftp ? ["-o", `sftp.command=ssh -F ssh_config -E ${SSH_LOG} target -s sftp`] : [];
    const confine = (more: readonly string[]) =>
      this.#confined(
        { program: "restic", args: ["--quiet", ...ssh, ...args, ...more] },
        { writable, source },
      );
    using _reservation = await this.resticProcesses.reserve({ signal: scope.signal });
    let stderr = "";
    try {
      this.#features ??= await requireRestic();
      const confined = args[0] === "restore"
        ? await sparseRestore(confine, this.#features)
        : await confine([]);
      const { code, stdout, signal: endedBy } = await runCommand({
        ...this.resticProcesses.withOomKillPriority(confined),
        env: {
          ...outboundEnvironment(),
          ...credentials,
          RESTIC_REPOSITORY: this.#address(),
          RESTIC_PASSWORD: recoveryKey,
          RESTIC_CACHE_DIR: this.#cacheDir,
          ...FRUGAL_ENV,
          ...watch && STATUS_ENV,
          ...env,
        },
        ...watch,
        cwd: this.workDir,
        timeoutMs: Infinity,
        idleMs: RESTIC_IDLE_MS,
        maxOutputBytes: MAX_QUERY_BYTES,
        keepsLastErrors: true,
        signal: scope.signal,
        onStderr(text) {
          stderr = (stderr + text).slice(-STDERR_LENGTH);
          if (shouldStopRetrying(stderr)) hopeless.abort();
        },
        ...run,
      });
      if (endedBy === "SIGKILL") return { isOk: false, stdout, stderr: KILLED };
      return { isOk: code === 0, stdout, stderr: isSftp ? stderr + await this.#takeSshLog() : stderr };
    } catch (cause) {
      this.signal.throwIfAborted();
      if (hopeless.signal.aborted) return { isOk: false, stdout: "", stderr };
      if (!(cause instanceof RuntimeError) || cause instanceof OldResticError) throw cause;
      if (cause instanceof OutputTooLong) {
        throw targetError(cause.code, { url, reason: reasonOf(cause), cause });
      }
      const reason = cause.code === "timeout"
        ? "it does not respond in time"
        : "restic is not installed on this node";
      throw targetError(cause.code, { url, reason, cause });
    }
  }

  /**
   * Wraps a restic command in a sandbox if it restores files, or if the offsite repository is in a local
   * directory, where others may have left symbolic links.
   */
  async #confined(
    command: Command,
    { writable, source }: Pick<Run, "writable" | "source">,
  ): Promise<Command> {
    const { url } = this.target;
    const isDirectory = parseTargetAddress(url).kind === "folder";
    if (writable === undefined && !isDirectory) return command;
    const ofTarget: string[] = [];
    const places = { cache: this.#cacheDir, cwd: this.workDir };
    for (const path of isDirectory ? [url] : new Set([...NETWORK_FILES, ...authorityPaths()])) {
      if (await Deno.stat(path).catch(() => undefined)) ofTarget.push(path); // skip paths that do not exist
    }
    if (writable === undefined) {
      return await confinedRestic(command, {
        ...places,
        writable: [...ofTarget, this.workDir, ...source ? [source] : []],
      });
    }
    const sshFiles = [SSH_LOG, "known_hosts"].map((name) => `${this.workDir}/${name}`);
    for (const path of sshFiles) await Deno.writeTextFile(path, "", { append: true, mode: 0o600 });
    return await confinedRestic(command, {
      ...places,
      // Make restic's working directory read-only in the sandbox. It contains an ssh_config, which later runs
      // outside the sandbox obey, so a compromised restic must not be able to change it.
      readable: [...ofTarget, this.workDir],
      writable: [writable, ...sshFiles],
    });
  }

  /** Returns the errors that ssh has logged since the last call, formatted as restic would print them. */
  async #takeSshLog(): Promise<string> {
    const path = `${this.workDir}/${SSH_LOG}`;
    const text = await Deno.readTextFile(path).catch(() => ""); // the file is missing if ssh has not started
    await removeAll(path);
    return text.split(/[\r\n]+/).filter(Boolean).map((line) => `\nsubprocess ssh: ${line}`).join("");
  }

  #source(repository: string): Record<string, string> {
    return { RESTIC_FROM_REPOSITORY: repository, RESTIC_FROM_PASSWORD: this.target.recoveryKey };
  }

  /**
   * Returns the repository address for restic. It includes the REST credentials, because restic before 0.16.1
   * reads them only from the address.
   */
  #address(): string {
    const { url, credentials: { RESTIC_REST_USERNAME: user, RESTIC_REST_PASSWORD: password = "" } } =
      this.target;
    if (user === undefined) return url;
    return url.replace("://", () => `://${encodeURIComponent(user)}:${encodeURIComponent(password)}@`);
  }

  /**
   * Writes the configuration files for ssh. They use relative paths, because restic splits the option
   * `sftp.command` at spaces and commas.
   */
  async #configureSsh(): Promise<void> {
    const { url, sshKey, hostKey } = this.target;
    const address = parseTargetAddress(url);
    if (address.kind !== "sftp") return;
    const settings = {
      HostName: address.host,
      Port: address.port,
      User: address.user,
      IdentityFile: "ssh_key",
      IdentitiesOnly: "yes",
      BatchMode: "yes",
      UserKnownHostsFile: "known_hosts",
      GlobalKnownHostsFile: "/dev/null",
      StrictHostKeyChecking: hostKey === "" ? "accept-new" : "yes",
      UpdateHostKeys: "no",
      ConnectTimeout: 30,
      ServerAliveInterval: 20,
      LogLevel: "ERROR",
    };
    const files = {
      ssh_config: Object.entries(settings).map(([name, value]) => `${name} ${value}\n`).join(""),
      ssh_key: `${sshKey.trim()}\n`,
      known_hosts: hostKey,
    };
    for (const [name, text] of Object.entries(files)) {
      await Deno.writeTextFile(`${this.workDir}/${name}`, text, { mode: 0o600 });
    }
  }
}

/**
 * The id under which a cluster writes to an offsite repository, and its earlier ids. The cluster may take
 * over a repository that is marked as owned by one of the earlier ids.
 */
export type Ownership = Pick<Settings, "owner" | "formerOwners">;

/**
 * Returns a new random id by which this cluster marks an offsite repository as its own. It supersedes the ids
 * in `formerOwners`, which are ordered newest first.
 */
export function newOwnership(formerOwners: readonly string[]): Ownership {
  return { owner: randomBytes(8).toHex(), formerOwners: formerOwners.slice(0, MAX_FORMER_OWNERS) };
}

/**
 * Returns whether a cluster may write to an offsite repository whose newest ownership marker is `mark`. If
 * the marker names one of the cluster's earlier ids, the cluster must replace it first.
 */
export function mayWrite({ owner, formerOwners }: Ownership, mark: Mark | undefined): boolean {
  return mark === undefined || mark.owner === owner || formerOwners.includes(mark.owner);
}

/**
 * Ensures that the newest ownership marker among an offsite repository's `snapshots` names this cluster, and
 * returns that marker. Throws `precondition` if another cluster has taken over the repository.
 */
export async function claimTarget(
  repository: TargetRepository,
  { ownership, snapshots }: { ownership: Ownership; snapshots: readonly Snapshot[] },
): Promise<Mark> {
  const found = newestMark(snapshots);
  if (!mayWrite(ownership, found)) {
    const reason =
      'it was taken over by "backup recover" or "node lost" on another machine, so this cluster no longer writes there; ' +
      'set another target, or take it back with "backup offsite set --take-over", after which the other cluster can no longer back up there, and its backups are deleted as they expire';
    throw targetError("precondition", { url: repository.target.url, reason });
  }
  if (found?.owner === ownership.owner) return found;
  // The labels count too, because the target may have lost its newest marker. With a lower generation, new
  // backups would be taken for the oldest ones.
  const labeled = parseInt(backupsIn(snapshots).at(-1)?.label ?? "0");
  const mark = { generation: Math.max(found?.generation ?? 0, labeled) + 1, owner: ownership.owner };
  await repository.mark(mark);
  return mark;
}

/**
 * Converts the error output of a failed restic process into an error. The code is `invalid` for a wrong key,
 * `not-found` if there is no repository, `conflict` for a lock, `exhausted` for a full target, and otherwise
 * `unavailable`.
 */
export function resticFailure(stderr: string, target: Target): RuntimeError {
  const { url } = target;
  const lines = withoutCredentials(plainErrors(stderr), target).split(/[\r\n]+/).map((line) => line.trim())
    .filter(
      Boolean,
    );
  const fail = (code: RuntimeError["code"], reason: string) =>
    targetError(code, { url, reason: reason.slice(0, MAX_REASON_LENGTH) });
  if (/wrong password or no key found/.test(stderr)) return fail("invalid", "the recovery key is wrong");
  const locked = lines.find((line) => line.includes("repository is already locked"));
  if (locked !== undefined) return fail("conflict", locked.slice(locked.indexOf("repository is")));
  const full = lines.find((line) => FULL.test(line));
  if (full !== undefined) {
    return fail("exhausted", `it is full (${full.replace(RETRY, "").replace(/^Fatal: /, "")})`);
  }
  if (/REMOTE HOST IDENTIFICATION HAS CHANGED/.test(stderr)) {
    return fail(
      "unavailable",
      'the SSH host key of its server has changed; to accept the new key, run "backup offsite set" with the same target',
    );
  }
  const line = lines.findLast((each) => each.startsWith("subprocess ssh: ")) ??
    lines.find((each) => each.startsWith("Fatal: ")) ?? lines.findLast((each) => RETRY.test(each)) ??
    lines.at(0);
  const reason = line?.replace(/^(subprocess ssh|Fatal): /, "").replace(RETRY, "");
  if (reason === undefined) return fail("unavailable", "restic exited without an error message");
  const lacksConfig = /Is there a repository at/.test(stderr) && MISSING.test(reason);
  const isMissing = NO_BUCKET.test(reason) || (lacksConfig && !WRONG_S3_KEY.test(reason));
  return isMissing ? fail("not-found", `it has no repository (${reason})`) : fail("unavailable", reason);
}

/** Returns whether the error output of a running restic process shows that further retries cannot succeed. */
export function shouldStopRetrying(stderr: string): boolean {
  if (LOST_FILE.test(stderr)) return true;
  const retries = new Map<string, number>();
  for (const line of stderr.split("\n")) {
    const request = RETRY.exec(line)?.[1];
    if (request === undefined) continue;
    retries.set(request, (retries.get(request) ?? 0) + 1);
    const isPermanent = [FULL, NO_BUCKET, WRONG_S3_KEY].some((error) => error.test(line));
    if (isPermanent || retries.get(request)! > MAX_TARGET_RETRIES) return true;
  }
  return false;
}

/**
 * Removes credentials from restic's output. Servers can echo credentials in their errors, and restic prints
 * the address, which contains the REST credentials.
 */
function withoutCredentials(text: string, { credentials, recoveryKey }: Target): string {
  const { AWS_DEFAULT_REGION: _, RESTIC_REST_USERNAME: __, ...secret } = credentials;
  return [...Object.values(secret), recoveryKey].filter(Boolean)
    .reduce((rest, value) => rest.replaceAll(value, "***"), text.replace(/:\/\/[^/@\s]*:[^/@\s]*@/g, "://"));
}

function* batches(snapshots: readonly string[]): Generator<string[]> {
  for (let at = 0; at < snapshots.length; at += IDS_AT_ONCE) {
    yield snapshots.slice(at, at + IDS_AT_ONCE).map(snapshotArgument);
  }
}
