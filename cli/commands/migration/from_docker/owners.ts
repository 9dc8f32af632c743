/**
 * Finds users and file owners that work in Docker, but whose ids are outside a workload's user namespace. Not
 * even the workload's root can modify such a file.
 */

import { existsSync } from "node:fs";
import { join } from "node:path";
import { type IdMaps, IDS_PER_CONTAINER } from "../../../../agent/node/root_access.ts";
import { hasHostUsers } from "../../../../agent/spec/host/host_privileges.ts";
import { belongsToNode } from "../../../../agent/spec/host/system_paths.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { runCommand } from "../../../../runtime/lib/command.ts";
import { bindsOf } from "../../apps/mounts/binds.ts";
import { containersOf, declaredCopies, type MigrationSource, sourcesOf } from "./choices.ts";

const LAST_ID = IDS_PER_CONTAINER - 1;
const REASON = `its user namespace has only the ids 0 to ${LAST_ID}; add "userns_mode: host" to that service`;
/** A find(1) expression that matches files and directories that are not world-readable. */
const UNREADABLE = "( ! -perm -o=r -o -type d ! -perm -o=x )";
const SYS_LGETXATTR = Deno.build.arch === "aarch64" ? 9 : 192;
/**
 * Perl script that prints the first file whose ACL has an id in the given ranges. The arguments are the user
 * id ranges, the group id ranges, and the files.
 */
const ACL_SCRIPT = String.raw`%ranges = (2 => shift, 8 => shift); # ACL_USER and ACL_GROUP
$acl = "\0" x 65536;
for $path (@ARGV) {
  for $kind ("access", "default") {
    $size = syscall(${SYS_LGETXATTR}, $path, $name = "system.posix_acl_$kind", $acl, length $acl);
    for ($at = 4; $at < $size; $at += 8) {
      ($tag, $id) = unpack "x$at v x2 V", $acl;
      next unless grep { /(.+),(.+)/ && $1 < $id && $id < $2 } split " ", $ranges{$tag};
      print "$path, whose ACL names the id $id\0";
      exit;
    }
  }
}`;

/** A file or directory tree that a service mounts. */
interface Tree {
  path: string;
  isReadOnly: boolean;
  /**
   * The user and group ID mappings of the service's user namespace. Set only if the migration copies these
   * files and translates their owners.
   */
  idMaps?: IdMaps;
}

/**
 * Returns an error message, with remedies, if a service could not use its user id or its files after the
 * migration. Otherwise returns undefined. Scans every mounted file. Call this while the services still have
 * the mounts from the Compose files.
 */
export async function ownerProblem(move: MigrationSource & { idMaps?: IdMaps }): Promise<string | undefined> {
  const searched = new Set<string>();
  for (const service of move.application.services) {
    const { name, template, isDisabled } = service;
    if (isDisabled || hasHostUsers(template)) continue;
    const user = template.user || containersOf(service, move.project).at(0)?.Config.User || "";
    const id = [...user.split(":"), ...template.groupAdd].find((each) => Number(each) > LAST_ID);
    if (id !== undefined) return `the service ${name} could not run with the id ${id}, because ${REASON}`;
    for (const tree of treesOf(service, move)) {
      const key = JSON.stringify(tree);
      if (searched.has(key) || !existsSync(tree.path)) continue;
      searched.add(key);
      const file = await firstUnusable(tree);
      if (file === "") continue;
      return `the service ${name} could not ${
        tree.isReadOnly ? "read" : "change"
      } ${file}, because ${REASON}, or give such files other owners and ACLs`;
    }
  }
}

function treesOf(service: Service, move: MigrationSource & { idMaps?: IdMaps }): Tree[] {
  const isShifted = containersOf(service, move.project).at(0)?.HostConfig.UsernsMode !== "host";
  const idMaps = isShifted ? move.idMaps : undefined;
  return [
    ...bindsOf([service]).filter(({ path }) => !belongsToNode(path))
      .map(({ path, mount }) => ({ path, isReadOnly: mount.readOnly })),
    ...service.template.mounts.flatMap((mount) =>
      sourcesOf(mount, { ...move, service })
        .map(({ Mountpoint }) => ({
          path: join(Mountpoint, mount.subpath),
          isReadOnly: mount.readOnly,
          idMaps,
        }))
    ),
    ...declaredCopies(service, move).map(({ source }) => ({
      path: source.Mountpoint,
      isReadOnly: false,
      idMaps,
    })),
  ];
}

/**
 * Finds the first file whose owner or ACL has an id outside the user namespace. Returns its path and that id
 * as text, or an empty string if there is none.
 */
async function firstUnusable({ path, isReadOnly, idMaps }: Tree): Promise<string> {
  const tests = `( ${beyondLastId("uid", idMaps)} -o ${beyondLastId("gid", idMaps)} )${
    isReadOnly ? ` ${UNREADABLE}` : ""
  }`;
  const args = ["-H", path, ...tests.split(" "), "-printf", "%p, which belongs to %U:%G\\0", "-quit"];
  // Also look for ACL entries with user or group ids that are too high for the workload's user namespace. A
  // program could not preserve such an entry when it replaces or copies the file.
  const ranges = (["uid", "gid"] as const).map((kind) => unusableIds(kind, idMaps).join(" "));
  if (!isReadOnly) args.push("-o", "-exec", "perl", "-e", ACL_SCRIPT, "--", ...ranges, "{}", "+");
  // Ignore the exit code. Files that vanish during the scan make find fail, but it continues with the rest.
  const { stdout } = await runCommand({ program: "find", args, timeoutMs: Infinity, keepsLastErrors: true });
  return stdout.split("\0")[0];
}

/**
 * Returns a find(1) expression that matches the file owners whose ids, as a Docker container sees them, are
 * too high for a workload's user namespace; see {@linkcode LAST_ID}.
 */
function beyondLastId(kind: keyof IdMaps, idMaps: IdMaps | undefined): string {
  return unusableIds(kind, idMaps).map(([after, before]) => `-${kind} +${after} -${kind} -${before}`).join(
    " -o ",
  );
}

/**
 * Returns the ranges of file owner ids, as stored on disk, that a workload's user namespace cannot map. Both
 * ends of each range are exclusive.
 */
function unusableIds(kind: keyof IdMaps, idMaps: IdMaps | undefined): [number, number][] {
  if (idMaps === undefined) return [[LAST_ID, 2 ** 32 - 1]];
  return idMaps[kind].map((
    { inside, outside, size },
  ) => [outside + Math.max(LAST_ID - inside, -1), outside + size]);
}
