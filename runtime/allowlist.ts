import { posix } from "node:path";
import { ignoreMissing, writeAtomically } from "./lib/files.ts";
import { isWithin } from "./volumes/names.ts";
import { fileIdOf, type WritablePath, WriteHistory } from "./write_history.ts";

/** What a container can share with its node, besides paths and devices. */
export const HOST_PRIVILEGES = ["host-network", "host-pid", "privileged"] as const;
export type HostPrivilege = typeof HOST_PRIVILEGES[number];

/** A folder of the node with everything in it, or a file. With the access `suid`, containers may also leave setuid files there. */
export interface AllowedPath {
  path: string;
  access: "ro" | "rw" | "suid";
  /** Set if only another application may mount it. That gives no access, but its workloads can make links there. */
  isForeign?: boolean;
}

export interface AllowlistOptions {
  dataDir: string;
  /** Values of the agent's flags `--allow-mount` and `--allow-device`. */
  allowedMounts?: readonly string[];
  allowedDevices?: readonly string[];
}

/** Name of the file with the entries, in the data directory. */
export const ALLOWLIST_FILE = "allowed";

const DEVICE = "device:";
const DOCKER_MOUNTS = "docker-mounts";
/** Matches an entry that allows nothing: a folder from which root deploys. Release 0.4.0 added `written-` if services could change what root reads there. */
const PROJECT = /^(?:written-)?project:(\/.*)$/;

/**
 * What workloads may use of this node. The entries are lines of a file in the data directory, which is read at each check, so a change
 * needs no restart. No call of the API changes it; see docs/explanations/security.md.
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

  /** Returns those of the privileges that this node does not allow. */
  refused(privileges: readonly HostPrivilege[]): HostPrivilege[] {
    return privileges.filter((each) => !this.#entries().includes(each));
  }

  /** Reports whether Docker and other programs may make bind mounts of the covered folders. */
  allowsDockerMounts(): boolean {
    return this.#entries().includes(DOCKER_MOUNTS);
  }

  /** Returns the TCP and UDP ports of this node that its workloads may reach. */
  ports(): number[] {
    return this.#entries().flatMap((entry) => allowedPort(entry) ?? []);
  }

  /** Returns the allowed paths as they apply to the workloads of an application, or to those of none. */
  paths(application?: string): AllowedPath[] {
    return pathsFor(application, this.#entries());
  }

  /** Returns paths of devices, directories of devices, and names or kinds of the Container Device Interface. */
  devices(): string[] {
    return this.#entries().flatMap((entry) => entry.startsWith(DEVICE) ? entry.slice(DEVICE.length) : []);
  }

  /** Returns the entries of the file, and those that the agent had as flags at its last start. */
  list(): { stored: string[]; flags: string[] } {
    return { stored: readLines(this.#file), flags: readLines(`${this.#file}-by-flags`) };
  }

  /** Like {@linkcode paths}, for a caller that does not know the agent's flags. */
  recordedPaths(application?: string): AllowedPath[] {
    return pathsFor(application, Object.values(this.list()).flat());
  }

  /** Returns the paths that the entries let any workload write. {@linkcode WriteHistory} has those of removed entries. */
  writablePaths(): WritablePath[] {
    return writableBy(Object.values(this.list()).flat());
  }

  /** Records the agent's flags for {@linkcode list}. Writes only after a change, so that an agent can start on a full disk. */
  async recordFlags(): Promise<void> {
    if (this.list().flags.join("\n") === this.#flags.join("\n")) return;
    await this.#history.add(writableBy(this.list().flags));
    await writeLines(`${this.#file}-by-flags`, this.#flags);
  }

  /** Stores results of {@linkcode parseAllowance}. An entry replaces an earlier one for the same path and application. */
  add(entries: readonly string[]): Promise<void> {
    return this.#replace(entries, entries);
  }

  /** Removes entries; those of paths whatever their access is. */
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

/** Returns an entry in its shortest form: `[app:NAME:]/PATH[:ro|:suid]`, `device:NAME`, `port:NUMBER`, `[written-]project:/PATH`, `docker-mounts` or a privilege. Throws an Error with the reason. */
export function parseAllowance(text: string): string {
  if (/\p{Cc}/u.test(text)) throw new Error("it has a control character");
  const { application, what } = splitEntry(text);
  const path = allowedPath(what);
  if (path !== undefined) return entryFor(application, pathEntry(path));
  if (allowedPort(text) !== undefined || text === DOCKER_MOUNTS || PROJECT.test(text)) return text;
  if (/^device:./.test(text) || HOST_PRIVILEGES.some((each) => each === text)) return text;
  throw new Error(
    `it is not one of /PATH, /PATH:ro, /PATH:suid, app:NAME:/PATH, device:NAME, port:NUMBER, ${
      [...HOST_PRIVILEGES, DOCKER_MOUNTS].join(", ")
    }`,
  );
}

/** Limits the entry of a path to an application. Returns it unchanged without one. */
export function entryFor(application: string | undefined, what: string): string {
  return application ? `app:${application}:${what}` : what;
}

/** Reverses {@linkcode entryFor}. */
export function splitEntry(entry: string): { application?: string; what: string } {
  const [, application, what = entry] = /^app:([a-z0-9][a-z0-9-]{0,62}):(\/.*)$/.exec(entry) ?? [];
  return { application, what };
}

/** Returns the path that an entry allows all workloads; undefined for other entries. */
export function allowedPath(entry: string): AllowedPath | undefined {
  const [, path, access = "rw"] = /^(\/.*?)(?::(ro|rw|suid))?$/.exec(entry) ?? [];
  if (path === undefined) return undefined;
  return { path: posix.resolve(path), access: access as AllowedPath["access"] };
}

/** Returns the entry that allows a path. */
export function pathEntry({ path, access }: AllowedPath): string {
  // Without its access, a folder named "a:ro" would be read as the folder "a".
  return access === "rw" && !/:(ro|rw|suid)$/.test(path) ? path : `${path}:${access}`;
}

/** Returns the entry that marks a folder as a project. */
export function projectEntry(folder: string): string {
  return `project:${folder}`;
}

/** Returns the folder of a {@linkcode projectEntry}; undefined for other entries. */
export function projectOf(entry: string): string | undefined {
  return PROJECT.exec(entry)?.[1];
}

/** Reports whether an entry allows all workloads a path at, in or around a folder. */
export function opensFolder(entry: string, folder: string): boolean {
  const path = allowedPath(entry)?.path;
  return path !== undefined && (isWithin(path, folder) || isWithin(folder, path));
}

/** Returns the entry that allows a device. */
export function deviceEntry(name: string): string {
  return `${DEVICE}${name}`;
}

/** Returns an entry without the access to its path. */
export function subjectOf(entry: string): string {
  const project = projectOf(entry);
  if (project !== undefined) return projectEntry(project);
  const { application, what } = splitEntry(entry);
  return entryFor(application, allowedPath(what)?.path ?? what);
}

/** Returns the reason of a refusal for lack of these entries, with the way out. */
export function notAllowed(...entries: string[]): string {
  return `the node does not allow it; run this on the node: ${allowCommand(...entries)}`;
}

/** Returns the shell command that adds entries. They are quoted, because root will paste what a Compose file has chosen. */
export function allowCommand(...entries: string[]): string {
  const words = entries.map((each) =>
    /^[\w/.:=@+-]+$/.test(each) ? each : `'${each.replaceAll("'", "'\\''")}'`
  );
  return `sudo hypercore node allow ${words.join(" ")}`;
}

function pathsFor(user: string | undefined, entries: readonly string[]): AllowedPath[] {
  const projects = entries.flatMap((entry) => projectOf(entry) ?? []);
  // Commands refuse such an entry, but it can be a later flag of the agent.
  const valid = entries.filter((entry) => !projects.some((folder) => opensFolder(entry, folder)));
  return valid.map(splitEntry).flatMap(({ application = user, what }) => {
    const path = allowedPath(what);
    return path === undefined ? [] : { ...path, isForeign: application !== user };
  });
}

function writableBy(entries: readonly string[]): WritablePath[] {
  return entries.flatMap((entry) => {
    // Services have mounted some part of such a project, but the entry does not say which.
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
  try {
    return Deno.readTextFileSync(file).split("\n").filter((line) => line !== "");
  } catch (error) {
    return ignoreMissing(error) ?? [];
  }
}

function writeLines(file: string, lines: readonly string[]): Promise<void> {
  return writeAtomically(file, lines.map((line) => `${line}\n`).join(""));
}
