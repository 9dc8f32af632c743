/** Finds users and files that work in Docker, but have no id in the user namespace of a workload. Not even its root may change such a file. */

import { existsSync } from "node:fs";
import { join } from "node:path";
import { type IdMaps, IDS_PER_CONTAINER } from "../../../../agent/node/root_access.ts";
import { hasHostUsers } from "../../../../agent/spec/host_privileges.ts";
import { belongsToNode } from "../../../../agent/spec/system_paths.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { runCommand } from "../../../../runtime/lib/command.ts";
import { bindsOf } from "../../apps/mounts/binds.ts";
import { containersOf, declaredCopies, type Move, sourcesOf } from "./choices.ts";

const LAST_ID = IDS_PER_CONTAINER - 1;
const REASON = `its user namespace has only the ids 0 to ${LAST_ID}; add "userns_mode: host" to that service`;
/** The test of find(1) for what not everybody can read. */
const UNREADABLE = "( ! -perm -o=r -o -type d ! -perm -o=x )";
const SYS_LGETXATTR = Deno.build.arch === "aarch64" ? 9 : 192;
/** Perl script that prints the first file whose ACL names an id in certain ranges. Its arguments are those of users, those of groups, and the files. */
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

/** Files that a service mounts. */
interface Tree {
  path: string;
  isReadOnly: boolean;
  /** Set if the copy translates their owners. */
  idMaps?: IdMaps;
}

/**
 * Returns why a service could not use its user or its files, with the ways out; undefined if all can. The services must still have the
 * mounts of the Compose files. Looks at every file that they mount.
 */
export async function ownerProblem(move: Move & { idMaps?: IdMaps }): Promise<string | undefined> {
  const searched = new Set<string>();
  for (const service of move.application.services) {
    const { name, template, isDisabled } = service;
    if (isDisabled || hasHostUsers(template!)) continue;
    const user = template!.user || containersOf(service, move.project).at(0)?.Config.User || "";
    const id = [...user.split(":"), ...template!.groupAdd].find((each) => Number(each) > LAST_ID);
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

function treesOf(service: Service, move: Move & { idMaps?: IdMaps }): Tree[] {
  const isShifted = containersOf(service, move.project).at(0)?.HostConfig.UsernsMode !== "host";
  const idMaps = isShifted ? move.idMaps : undefined;
  return [
    ...bindsOf([service]).filter(({ path }) => !belongsToNode(path))
      .map(({ path, mount }) => ({ path, isReadOnly: mount.readOnly })),
    ...service.template!.mounts.flatMap((mount) =>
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

/** Returns the path and the owner or ACL entry of a file; empty if there is none. */
async function firstUnusable({ path, isReadOnly, idMaps }: Tree): Promise<string> {
  const tests = `( ${beyondLastId("uid", idMaps)} -o ${beyondLastId("gid", idMaps)} )${
    isReadOnly ? ` ${UNREADABLE}` : ""
  }`;
  const args = ["-H", path, ...tests.split(" "), "-printf", "%p, which belongs to %U:%G\\0", "-quit"];
  // A program could not keep such an ACL when it replaces or copies the file.
  const ranges = (["uid", "gid"] as const).map((kind) => unusableIds(kind, idMaps).join(" "));
  if (!isReadOnly) args.push("-o", "-exec", "perl", "-e", ACL_SCRIPT, "--", ...ranges, "{}", "+");
  // Files that disappear meanwhile make find fail, but it goes on with the others.
  const { stdout } = await runCommand({ program: "find", args, timeoutMs: Infinity, keepsLastErrors: true });
  return stdout.split("\0")[0];
}

/** Returns the test of find(1) for the ids that a container of Docker sees above {@linkcode LAST_ID}. */
function beyondLastId(kind: keyof IdMaps, idMaps: IdMaps | undefined): string {
  return unusableIds(kind, idMaps).map(([after, before]) => `-${kind} +${after} -${kind} -${before}`).join(
    " -o ",
  );
}

/** Returns those ids as they are on the disk, in ranges that exclude both ends. */
function unusableIds(kind: keyof IdMaps, idMaps: IdMaps | undefined): [number, number][] {
  if (idMaps === undefined) return [[LAST_ID, 2 ** 32 - 1]];
  return idMaps[kind].map((
    { inside, outside, size },
  ) => [outside + Math.max(LAST_ID - inside, -1), outside + size]);
}
