import { posix } from "node:path";
import { unlessMissing, writeAtomically } from "../lib/files.ts";
import { isWithin } from "../lib/paths.ts";
import { commandLine } from "../lib/wording/command_line.ts";
import { fileIdOf, type WritablePath, WriteHistory } from "./write_history.ts";

/** The host privileges that a container can request, in addition to host paths and devices. */
export const HOST_PRIVILEGES = ["host-network", "host-pid", "privileged"] as const;
export type HostPrivilege = typeof HOST_PRIVILEGES[number];

/**
 * A host file, or a host directory with all its content, that containers may mount. With the access `suid`,
 * containers may also create setuid files in the directory.
 */
export interface AllowedPath {
  path: string;
  access: "ro" | "rw" | "suid";
  /**
   * Set if the path is allowed only for another application than the one that is being checked. Such a path
   * may not be mounted. It is listed because the other application's workloads could plant symbolic links in
   * it.
   */
  isForeign?: boolean;
}

export interface AllowlistOptions {
  dataDir: string;
  /** Values of the agent's flags `--allow-mount` and `--allow-device`. */
  allowedMounts?: readonly string[];
  allowedDevices?: readonly string[];
}

/**
 * Name of the file in the data directory that lists what workloads may access on this node, such as host
 * paths and devices.
 */
export const ALLOWLIST_FILE = "allowed";

/** The allowlist entry that gives an application access to the read-only Docker API. */
export const DOCKER_SOCKET = "docker-socket";

const SHARE = "share:";
const DEVICE = "device:";
const DOCKER_MOUNTS = "docker-mounts";
/**
 * Matches the allowlist entry `project:/PATH`. It grants nothing, and only records that root deploys a
 * Compose project from this directory. Release 0.4.0 wrote `written-project:/PATH` instead if the project's
 * services could modify files that root reads when it deploys.
 */
const PROJECT = /^(?:written-)?project:(\/.*)$/;

/**
 * The host paths, devices, ports and privileges that workloads may use on this node. The entries are the
 * lines of a file in the data directory. The file is read at each check, so a change needs no restart. The
 * API cannot add entries; see docs/trust.md.
 */
export class Allowlist {
  readonly #file: string;
  readonly #flags: readonly string[];
  readonly #history: WriteHistory;

  constructor({ dataDir, allowedMounts = [], allowedDevices = [] }: AllowlistOptions) {
    this.#file = `${dataDir}/${ALLOWLIST_FILE}`;
    this.#history = new WriteHistory(dataDir);
    this.#flags = [...allowedMounts.map(parseAllowance), ...allowedDevices.map(deviceEntry)];
  }

  /**
   * Returns the entries for privileges and devices, among `wanted`, that this node does not allow for the
   * workloads of `application`. An allowed directory includes the devices in it, and an allowed Container
   * Device Interface (CDI) kind includes the names of that kind.
   */
  refused(wanted: readonly string[], application?: string): string[] {
    return refusedBy(this.#entries(), { wanted, application });
  }

  /**
   * Returns the entries among `wanted` that the allowlist lacks, for callers outside the agent. Unlike
   * {@linkcode refused}, it reads the agent's `--allow-*` flags from the file that the agent wrote at its
   * last start.
   */
  recordedRefusals(wanted: readonly string[], application?: string): string[] {
    return refusedBy(Object.values(this.list()).flat(), { wanted, application });
  }

  /** Returns whether Docker and other programs may create bind mounts of managed directories. */
  allowsDockerMounts(): boolean {
    return this.#entries().includes(DOCKER_MOUNTS);
  }

  /** Returns the host's TCP and UDP ports that workloads may connect to. */
  ports(): number[] {
    return this.#entries().flatMap((entry) => allowedPort(entry) ?? []);
  }

  /**
   * Returns the allowed host paths for the workloads of `application`. Without an application, returns the
   * paths for standalone workloads.
   */
  paths(application?: string): AllowedPath[] {
    return pathsFor(application, this.#entries());
  }

  /**
   * Returns the entries in the allowlist file, and the entries that were passed as flags when the agent last
   * started.
   */
  list(): { stored: string[]; flags: string[] } {
    return { stored: readLines(this.#file), flags: readLines(`${this.#file}-by-flags`) };
  }

  /**
   * Returns the host paths that workloads may mount, for callers outside the agent. Unlike {@linkcode paths},
   * it reads the agent's `--allow-*` flags from the file that the agent wrote at its last start.
   */
  recordedPaths(application?: string): AllowedPath[] {
    return pathsFor(application, Object.values(this.list()).flat());
  }

  /**
   * Returns the host paths that the allowlist currently lets at least one workload write to. {@linkcode
   * WriteHistory} has the paths that were writable earlier.
   */
  writablePaths(): WritablePath[] {
    return writableBy(Object.values(this.list()).flat());
  }

  /**
   * Saves the agent's `--allow-*` flags to disk, where {@linkcode list} reads them. Writes only if they have
   * changed, so that an agent can start on a full disk.
   */
  async recordFlags(): Promise<void> {
    if (this.list().flags.join("\n") === this.#flags.join("\n")) return;
    await this.#history.add(writableBy(this.list().flags));
    await writeLines(`${this.#file}-by-flags`, this.#flags);
  }

  /**
   * Adds entries, which must be results of {@linkcode parseAllowance}. An entry replaces an earlier entry for
   * the same path and application.
   */
  add(entries: readonly string[]): Promise<void> {
    return this.#replace(entries, entries);
  }

  /**
   * Removes entries from the allowlist. An entry for a path is removed whether it allows read-only or
   * writable access.
   */
  remove(entries: readonly string[]): Promise<void> {
    return this.#replace(entries, []);
  }

  async #replace(removed: readonly string[], added: readonly string[]): Promise<void> {
    using lock = await Deno.open(`${this.#file}.lock`, { create: true, write: true, mode: 0o600 });
    await lock.lock(true);
    const subjects = new Set(removed.map(subjectOf));
    const { kept = [], gone = [] } = Object.groupBy(
      readLines(this.#file),
      (entry) => subjects.has(subjectOf(entry)) ? "gone" : "kept",
    );
    await this.#history.add(writableBy(gone).map((each) => ({ ...each, fileId: fileIdOf(each.path) })));
    await writeLines(this.#file, [...new Set([...kept, ...added])].sort());
  }

  #entries(): string[] {
    return [...this.#flags, ...readLines(this.#file)];
  }
}

/**
 * Parses an allowlist entry and returns it in its shortest form. Throws an Error with the reason if the entry
 * is invalid. The valid forms are:
 *
 * - `/PATH[:ro|:suid]`, `device:NAME` or a privilege. The prefix `app:NAME:` restricts these to one
 *   application.
 * - `app:NAME:docker-socket` and `app:NAME:share:ADDRESS`.
 * - `port:NUMBER`, `[written-]project:/PATH` and `docker-mounts`.
 */
export function parseAllowance(text: string): string {
  if (/\p{Cc}/u.test(text)) throw new Error("it has a control character");
  const { application, what } = splitEntry(text);
  const path = allowedPath(what);
  if (path !== undefined) return entryFor(application, pathEntry(path));
  if (allowedPort(text) !== undefined || text === DOCKER_MOUNTS || PROJECT.test(text)) return text;
  if (/^device:./.test(what) || HOST_PRIVILEGES.some((each) => each === what)) return text;
  if (isClusterGrant(what) && application !== undefined) return text;
  if (isClusterGrant(what)) throw new Error(`it can only be granted to one application, as app:NAME:${what}`);
  throw new Error(
    `it is not one of /PATH, /PATH:ro, /PATH:suid, device:NAME, ${HOST_PRIVILEGES.join(", ")} ` +
      `(each also after app:NAME:), app:NAME:${DOCKER_SOCKET}, app:NAME:share:ADDRESS, port:NUMBER, ${DOCKER_MOUNTS}`,
  );
}

/**
 * Restricts the allowlist entry `what` to one application. Returns the entry unchanged if `application` is
 * not given. An entry has the application's name instead of its id, because `down` and `up` from another
 * machine must find a directory again, as they find the volumes.
 */
export function entryFor(application: string | undefined, what: string): string {
  return application ? `app:${application}:${what}` : what;
}

/**
 * Splits an allowlist entry into the application that it is restricted to, if any, and what it allows. The
 * inverse of {@linkcode entryFor}.
 */
export function splitEntry(entry: string): { application?: string; what: string } {
  const [, application, what = entry] = /^app:([a-z0-9][a-z0-9-]{0,62}):(.+)$/.exec(entry) ?? [];
  return { application, what };
}

/**
 * Parses an allowlist entry that allows a host path for all workloads. Returns undefined for other kinds of
 * entries.
 */
export function allowedPath(entry: string): AllowedPath | undefined {
  const [, path, access = "rw"] = /^(\/.*?)(?::(ro|rw|suid))?$/.exec(entry) ?? [];
  if (path === undefined) return undefined;
  return { path: posix.resolve(path), access: access as AllowedPath["access"] };
}

/** Returns the allowlist entry that lets workloads mount a host path. */
export function pathEntry({ path, access }: AllowedPath): string {
  // Omit the default suffix `:rw`, unless the path itself ends in something like a suffix. Without `:rw`, a
  // directory named "a:ro" would be read back as "a".
  return access === "rw" && !/:(ro|rw|suid)$/.test(path) ? path : `${path}:${access}`;
}

/** Returns the allowlist entry that marks a directory as a project directory. */
export function projectEntry(directory: string): string {
  return `project:${directory}`;
}

/** Returns the directory that a {@linkcode projectEntry} names, or undefined for other kinds of entries. */
export function projectOf(entry: string): string | undefined {
  return PROJECT.exec(entry)?.[1];
}

/**
 * Returns whether an allowlist entry gives all workloads access to the directory, to a path inside it, or to
 * one of its ancestors.
 */
export function opensDirectory(entry: string, directory: string): boolean {
  const path = allowedPath(entry)?.path;
  return path !== undefined && (isWithin(path, directory) || isWithin(directory, path));
}

/**
 * Returns the allowlist entry that grants a network share, whose `address` names the server and the exported
 * path.
 */
export function shareEntry(address: string): string {
  return `${SHARE}${address}`;
}

/**
 * Returns whether an allowlist entry applies to all nodes. `what` is the entry without its prefix
 * `app:NAME:`. Such entries are stored in the cluster's records, not in the node's allowlist file.
 */
export function isClusterGrant(what: string): boolean {
  return what === DOCKER_SOCKET || (what.startsWith(SHARE) && what !== SHARE);
}

/** Returns the allowlist entry that permits access to a device. */
export function deviceEntry(name: string): string {
  return `${DEVICE}${name}`;
}

/**
 * Returns an allowlist entry without its access mode, such as `:ro`, so that entries for the same path
 * compare equal.
 */
export function subjectOf(entry: string): string {
  const project = projectOf(entry);
  if (project !== undefined) return projectEntry(project);
  const { application, what } = splitEntry(entry);
  return entryFor(application, allowedPath(what)?.path ?? what);
}

/**
 * Returns the error text for a request that needs entries which the node's allowlist lacks. It includes the
 * command that adds the entries.
 */
export function notAllowed(...entries: string[]): string {
  return `the node does not allow it; run this on the node: ${allowCommand(...entries)}`;
}

/**
 * Returns the shell command that adds entries to the allowlist. The entries are quoted, because they come
 * from a Compose file and root will paste the command.
 */
export function allowCommand(...entries: string[]): string {
  return commandLine`sudo hypercore node allow ${entries}`;
}

/** Like {@linkcode Allowlist.refused}, for a given list of entries. */
export function refusedBy(
  entries: readonly string[],
  { wanted, application }: { wanted: readonly string[]; application: string | undefined },
): string[] {
  const allowed = entries.map(splitEntry).filter((each) =>
    [undefined, application].includes(each.application)
  );
  return wanted.filter((entry) => {
    const separator = entry.startsWith(deviceEntry("/")) ? "/" : "=";
    return !allowed.some(({ what }) => entry === what || entry.startsWith(`${what}${separator}`));
  });
}

/** Like {@linkcode Allowlist.paths}, for a given list of entries. */
export function pathsFor(user: string | undefined, entries: readonly string[]): AllowedPath[] {
  const projects = entries.flatMap((entry) => projectOf(entry) ?? []);
  // Ignore allowlist entries that would let all workloads mount an application's project directory. The CLI
  // rejects such entries, but one can still come from an agent flag that was added later.
  const valid = entries.filter((entry) => !projects.some((directory) => opensDirectory(entry, directory)));
  return valid.map(splitEntry).flatMap(({ application = user, what }) => {
    const path = allowedPath(what);
    return path === undefined ? [] : { ...path, isForeign: application !== user };
  });
}

function writableBy(entries: readonly string[]): WritablePath[] {
  return entries.flatMap((entry) => {
    // Release 0.4.0 wrote the entry `written-project:/PATH` if services mounted some part of that project
    // directory for writing. The entry does not say which part, so the whole directory counts as writable.
    if (entry.startsWith("written-")) {
      return [true, false].map((hasUnknownWriters) => ({
        path: projectOf(entry)!,
        fileId: "",
        hasUnknownWriters,
      }));
    }
    const allowed = allowedPath(splitEntry(entry).what);
    if (allowed === undefined || allowed.access === "ro") return [];
    return { path: allowed.path, fileId: "", hasUnknownWriters: false };
  });
}

function allowedPort(entry: string): number | undefined {
  const port = Number(/^port:([1-9]\d*)$/.exec(entry)?.[1]);
  return port <= 65_535 ? port : undefined;
}

function readLines(file: string): string[] {
  return unlessMissing(() => Deno.readTextFileSync(file))?.split("\n").filter((line) => line !== "") ?? [];
}

function writeLines(file: string, lines: readonly string[]): Promise<void> {
  return writeAtomically(file, lines.map((line) => `${line}\n`).join(""));
}
