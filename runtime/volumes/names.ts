import { posix } from "node:path";
import { isWithin } from "../lib/paths.ts";

/** Valid names of volumes, as in Docker but with a maximum length. */
const NAME = /^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$/;
/** Length to which a volume's name is truncated before a timestamp is appended, in characters. */
const MAX_STEM_LENGTH = 112;
/**
 * Maximum length of a generated volume name, in characters. It leaves space for the suffix that {@linkcode
 * divergedName} appends, so that the name never has to be truncated.
 */
export const MAX_GENERATED_LENGTH = MAX_STEM_LENGTH - "-diverged".length;

/** Description of valid names, for error messages. */
export const VOLUME_NAME_RULE =
  "a name has 1 to 128 letters, digits and _ . -, and starts with a letter or digit";

/** Reports whether a text can be the name of a volume. */
export function isVolumeName(text: string): boolean {
  return NAME.test(text);
}

/** Returns the application or scope to which a volume, network or secret belongs by its name: the part before the first `_` or `.`. */
export function ownerByName(name: string): string {
  return unlikeMember(name.split(/[_.]/)[0]);
}

/**
 * Appends a hyphen to an owner that reads like a pool's member, `POOL--ID`. A member belongs to the scopes of its
 * pool, whereas a volume, secret or image with such a name belongs to the scopes that match the name itself.
 */
export function unlikeMember(owner: string): string {
  return owner.replace(/--[0-9a-f]{12}$/, "$&-");
}

/**
 * Like {@linkcode ownerByName}, but ignores the timestamp that is appended when a volume is set aside, so
 * `shop-TIME` still belongs to `shop`.
 */
export function ownerOfResource(name: string): string {
  return ownerByName(name.replace(/(-diverged)?-\d{8}-\d{6}$/, ""));
}

/** Reports whether the name of a volume, network or secret begins with an application's name and `_` or `.`. */
export function isNamedAfter(application: string, name: string): boolean {
  return name.startsWith(`${application}_`) || name.startsWith(`${application}.`);
}

/** Returns the prefix of a node's id that is used in volume names. */
export function shortNodeId(nodeId: string): string {
  return nodeId.slice(0, 8);
}

/** Returns the name suffix of the volumes that global services have on a node. */
export function nodeSuffix(nodeId: string): string {
  return `.${shortNodeId(nodeId)}`;
}

/**
 * Returns `NAME-YYYYMMDD-HHMMSS`, with the time in UTC. When a volume's data is replaced, the old data is
 * kept as a separate volume with such a name.
 */
export function nameWithTime(name: string, atMs: number): string {
  const time = new Date(atMs).toISOString().slice(0, 19).replace(/[-:]/g, "").replace("T", "-");
  return `${name.slice(0, MAX_STEM_LENGTH)}-${time}`;
}

/** Reports whether a name has the form of {@linkcode nameWithTime}. */
export function endsWithTime(name: string): boolean {
  return /-\d{8}-\d{6}$/.test(name);
}

/** Reports whether `other` is `nameWithTime(name, time)` for a time at or after `sinceMs`, to the second. */
export function isNameWithTime(other: string, { name, sinceMs }: { name: string; sinceMs: number }): boolean {
  return other.match(/^(.+)-\d{8}-\d{6}$/)?.[1] === name.slice(0, MAX_STEM_LENGTH) &&
    other >= nameWithTime(name, sinceMs);
}

/**
 * Returns `NAME-diverged-YYYYMMDD-HHMMSS`, the name of a mirror that was set aside because it has writes that
 * the volume's current copy lacks.
 */
export function divergedName(name: string, atMs: number): string {
  const suffix = "-diverged";
  return nameWithTime(name.slice(0, MAX_STEM_LENGTH - suffix.length) + suffix, atMs);
}

/** Reverses {@linkcode divergedName}: returns the original volume's name; undefined for other names. */
export function divergedFrom(name: string): string | undefined {
  return name.match(/^(.+)-diverged-\d{8}-\d{6}$/)?.[1];
}

/**
 * Returns `NAME-previous-YYYYMMDD-HHMMSS`, the name under which the old content of an anonymous volume is
 * kept when `down` resets the volume.
 */
export function previousName(name: string, atMs: number): string {
  const suffix = "-previous";
  return nameWithTime(name.slice(0, MAX_STEM_LENGTH - suffix.length) + suffix, atMs);
}

/**
 * Reports whether a name belongs to the earlier data of an anonymous volume, which was set aside under a name
 * from {@linkcode previousName}. Only the names of anonymous volumes have two dots in a row.
 */
export function isPreviousName(name: string): boolean {
  return /\.\..+-previous-\d{8}-\d{6}$/.test(name);
}

/** Returns the name of the volume whose older or diverged data was set aside as `name`; undefined for other names. */
export function setAsideFrom(name: string): string | undefined {
  if (isPreviousName(name)) return name.replace(/-previous-[\d-]{15}$/, "");
  return name.match(/^(.+?)((-diverged)?-\d{8}-\d{6})+$/)?.[1];
}

/** Name of the file or directory in an image that an `ImageMount` mounts. */
export const IMAGE_ENTRY = "content";

/** Maximum number of mounts of a container, besides its default mounts. A request beyond the limit gets `invalid_argument`. */
export const MAX_MOUNTS = 64;
/** Maximum length of a path in the container. */
const MAX_TARGET_LENGTH = 1_024;
/** Paths at and below which nothing can be mounted, except for /dev/shm. */
const RESERVED = ["/proc", "/sys", "/dev"];

/**
 * Matches the files in /proc and /dev over which a host file may be mounted. The files in /proc are the ones
 * that runc permits.
 */
const REPLACEABLE =
  /^\/(proc\/(cpuinfo|diskstats|meminfo|stat|swaps|uptime|loadavg|slabinfo|net\/dev)|dev\/(log|u?random))$/;

/**
 * Host paths that reveal nothing about the host except its time zone. Every container can mount them, always
 * read-only.
 */
export const PUBLIC_PATHS = [
  "/etc/localtime",
  "/etc/timezone",
  "/usr/share/zoneinfo",
  "/dev/null",
  "/dev/zero",
  "/dev/random",
  "/dev/urandom",
];

/** Reports whether a path is within {@linkcode PUBLIC_PATHS}. */
export function isPublicPath(path: string): boolean {
  return PUBLIC_PATHS.some((each) => isWithin(posix.normalize(path), each));
}

/** Reports whether the kernel provides the files at a path. */
export function isKernelPath(path: string): boolean {
  return kernelDirectory(path) !== undefined;
}

/** Returns whether a host path belongs to the operating system, and thus holds no data of a workload. */
export function isSystemPath(path: string): boolean {
  const directories = [...PUBLIC_PATHS, "/lib/modules", "/usr/lib/modules", "/etc/machine-id"];
  return ["/", "/dev/shm", "/run", "/var/run"].includes(path) ||
    /^(\/var)?\/run\/(dbus|udev|systemd)(\/|$)/.test(path) ||
    isKernelPath(path) || directories.some((directory) => isWithin(path, directory));
}

/**
 * Splits a path inside a volume into the volume's data directory and a subpath, which is empty for the whole
 * volume. Returns undefined for paths outside of volumes.
 */
export function volumePart(
  path: string,
  volumesDir: string,
): { dataPath: string; subpath: string } | undefined {
  const [name, data, ...rest] = posix.relative(volumesDir, path).split("/");
  if (name === ".." || data !== "data") return undefined;
  return { dataPath: `${volumesDir}/${name}/data`, subpath: rest.join("/") };
}

/**
 * Validates a mount path in a container. Returns the reason if nothing can be mounted there, or undefined if
 * the path is valid. `source` is the host path of a bind mount.
 *
 * A path in /sys or /dev is valid only for a bind mount of the same path on the host. A workload's own files
 * must not be mounted there, because OCI runtimes trust the files at these paths.
 */
export function targetProblem(path: string, source?: string): string | undefined {
  if (!path.startsWith("/") || /\p{Cc}/u.test(path)) return "it is not an absolute path";
  if (path.length > MAX_TARGET_LENGTH) return `it is longer than ${MAX_TARGET_LENGTH} characters`;
  if (path === "/" || posix.normalize(path) !== path || path.endsWith("/")) {
    return "it must not be /, end with a slash, or contain //, . or .. as a part";
  }
  const reserved = kernelDirectory(path);
  if (source !== undefined && (REPLACEABLE.test(path) || (source === path && reserved !== "/proc"))) {
    return undefined;
  }
  return reserved === undefined ? undefined : `${reserved} belongs to the kernel`;
}

/**
 * Returns /proc, /sys or /dev if the path is in that directory, where nothing can normally be mounted.
 * Returns undefined for other paths, including /dev/shm.
 */
export function kernelDirectory(path: string): string | undefined {
  if (isWithin(path, "/dev/shm")) return undefined;
  return RESERVED.find((each) => path === each || path.startsWith(`${each}/`));
}

/** Returns the distinct paths at which a container gets volumes, given the paths that its image declares with `VOLUME`. */
export function declaredTargets(declared: readonly string[]): string[] {
  const targets = new Set(declared.map((path) => posix.resolve("/", path)));
  // Images with systemd declare /sys/fs/cgroup as a volume, and an empty volume would only hide the kernel's
  // files.
  return [...targets].filter((target) => kernelDirectory(target) === undefined);
}

/**
 * Name of the directory that keeps the original host directories after they were replaced by managed
 * directories.
 */
export const OLD_DIRECTORIES = ".hypercore-originals";
/**
 * Entries at the top of a file system that do not belong to the user. They stay in place when the mount point
 * is converted to a managed directory.
 */
export const DISK_ENTRIES = ["lost+found", OLD_DIRECTORIES];
