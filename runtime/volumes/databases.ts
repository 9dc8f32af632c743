/**
 * Recognizes the data directories of common databases. Only one server may run on such a directory. Their own
 * lock files often cannot enforce that, because each container has its own process ids.
 *
 * @module
 */

import { posix } from "node:path";
import { runCommand } from "../lib/command.ts";
import { isWithin } from "../lib/paths.ts";

export interface Database {
  name: string;
  /** The data directories in the official image and in Bitnami's. */
  targets: readonly string[];
  /** Name of a file that the database creates in its data directory. */
  marker: string;
  /** Matches the usual names of the database's images and directories. */
  keyword: RegExp;
  /** The environment variable that chooses another data directory. */
  variable?: string;
}

/** MariaDB precedes MySQL, because its directory has the markers of both. */
const DATABASES: readonly Database[] = [
  {
    name: "PostgreSQL",
    targets: ["/var/lib/postgresql", "/bitnami/postgresql"],
    marker: "PG_VERSION",
    keyword: /postg|pgvector|timescale/,
    variable: "PGDATA",
  },
  { name: "MariaDB", targets: ["/bitnami/mariadb"], marker: "aria_log_control", keyword: /mariadb/ },
  {
    name: "MySQL or MariaDB",
    targets: ["/var/lib/mysql", "/bitnami/mysql"],
    marker: "ibdata1",
    keyword: /mysql/,
  },
  { name: "MongoDB", targets: ["/data/db", "/bitnami/mongodb"], marker: "WiredTiger", keyword: /mongo/ },
];

/** Maximum number of entries of a directory that {@linkcode databaseIn} searches for subdirectories. */
const MAX_ENTRIES = 64;

/** Time after which the search of a share is given up, in milliseconds. */
const SHARE_TIMEOUT_MS = 30_000;

/** Flag of open(2) for a descriptor that needs no permission on the file itself. */
const O_PATH = 0o10000000;

/**
 * Perl script that prints the markers in a share and its subdirectories. It also looks as each directory's
 * owner, because a server that squashes root hides a database's private directory from root. The descriptor
 * lets those users pass the directories above the mount point.
 */
const PRINT_MARKERS = String.raw`($share, $max, @markers) = @ARGV;
sysopen(SHARE, $share, ${O_PATH}) or die "$share: $!\n";
$top = "/proc/self/fd/" . fileno(SHARE) . "/.";
sub become { $> = 0; $> = shift }
for $user (0, (stat SHARE)[4]) {
  become($user);
  @paths = ($top);
  opendir(TOP, $top);
  while (@paths <= $max and defined($name = readdir TOP)) { push @paths, "$top/$name" if $name !~ /^\.\.?\z/ }
  for $path (@paths) {
    become($user);
    $owner = (lstat $path)[4];
    next unless -d _;
    for $reader ($user, $owner) { become($reader); print "$_\n" for grep { lstat "$path/$_" and -f _ } @markers }
  }
}`;

/**
 * Returns the database that stores its data in a mount, judging by the mount's path in the container. The path or
 * the image must also name the database, because any program may use `/data/db`, or get PGDATA from an
 * environment file that it shares with PostgreSQL. `env` has the container's variables as `NAME=VALUE`.
 */
export function databaseAt(
  target: string,
  { env, imageRef }: { env: readonly string[]; imageRef: string },
): Database | undefined {
  const path = posix.resolve("/", target);
  return DATABASES.find(({ targets, variable, keyword }) =>
    keyword.test(`${target} ${imageRef}`) &&
    (chosenPath(target, { variable, env }) !== undefined || targets.some((each) => isWithin(path, each)))
  );
}

/** Returns the directories that variables such as PGDATA choose in a mount, relative to the mount's `target`. */
export function chosenPaths(target: string, env: readonly string[]): string[] {
  return DATABASES.flatMap(({ variable }) => chosenPath(target, { variable, env }) ?? []);
}

function chosenPath(
  target: string,
  { variable, env }: { variable?: string; env: readonly string[] },
): string | undefined {
  const entry = variable && env.findLast((each) => each.startsWith(`${variable}=/`));
  if (!entry) return undefined;
  const [root, path] = [target, entry.slice(entry.indexOf("=") + 1)].map((each) => posix.resolve("/", each));
  return isWithin(path, root) ? posix.relative(root, path) : undefined;
}

/**
 * Returns the database whose marker file is in a directory of this machine or, with `includesSubdirectories`,
 * one level below it. Returns undefined for a path that is missing or is not a directory.
 */
export async function databaseIn(
  directory: string,
  { includesSubdirectories = false }: { includesSubdirectories?: boolean } = {},
): Promise<Database | undefined> {
  for (const database of DATABASES) {
    const marker = await Deno.lstat(`${directory}/${database.marker}`).catch(ignoreAbsent);
    if (marker?.isFile) return database;
  }
  const names = includesSubdirectories ? await subdirectories(directory).catch(ignoreAbsent) : [];
  for (const name of names ?? []) {
    const database = await databaseIn(`${directory}/${name}`);
    if (database !== undefined) return database;
  }
}

/**
 * Like {@linkcode databaseIn} with subdirectories, for a mounted share. Only a child process accesses the share,
 * so that an unresponsive server cannot block a thread of the agent. Throws if the search times out.
 */
export async function databaseInShare(path: string, signal?: AbortSignal): Promise<Database | undefined> {
  const markers = DATABASES.map(({ marker }) => marker);
  const args = ["-e", PRINT_MARKERS, "--", path, String(MAX_ENTRIES), ...markers];
  const { stdout } = await runCommand({ program: "perl", args, timeoutMs: SHARE_TIMEOUT_MS, signal });
  const found = stdout.split("\n");
  return DATABASES.find(({ marker }) => found.includes(marker));
}

/** Returns why `writers`, such as `2 replicas of "db"`, may not share a database's mount, with the remedy. */
export function sharedDatabaseReason(
  writers: string,
  { name, target }: { name: string; target: string },
): string {
  return `${writers} would write to the same ${name} data in "${target}", which corrupts it; ` +
    "keep 1 replica, or give each server a service and a volume of its own";
}

/** Returns why a scheduled job may not write to the mount of somebody else's database, with the remedy. */
export function scheduledWriterReason({ name, target }: { name: string; target: string }): string {
  return `the job would be a second writer of the ${name} data in "${target}", which corrupts it; ` +
    'add ":ro" to the mount, or reach the database with --network';
}

async function subdirectories(directory: string): Promise<string[]> {
  const entries: Deno.DirEntry[] = [];
  for await (const entry of Deno.readDir(directory)) if (entries.push(entry) === MAX_ENTRIES) break;
  return entries.filter(({ isDirectory }) => isDirectory).map(({ name }) => name);
}

function ignoreAbsent(error: unknown): undefined {
  if (error instanceof Deno.errors.NotFound || error instanceof Deno.errors.NotADirectory) return undefined;
  throw error;
}
