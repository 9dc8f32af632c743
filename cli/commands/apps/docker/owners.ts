/** Finds users and files that work in Docker, but have no id in the user namespace of a workload. Not even its root may change such a file. */

import { existsSync } from "node:fs";
import { join } from "node:path";
import { type IdMaps, IDS_PER_CONTAINER } from "../../../../agent/node/root_access.ts";
import { hasHostUsers } from "../../../../agent/spec/host_privileges.ts";
import { belongsToNode } from "../../../../agent/spec/system_paths.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { runCommand } from "../../../../runtime/lib/command.ts";
import { bindsOf } from "../mounts/binds.ts";
import { containersOf, declaredCopies, type Move, sourcesOf } from "./choices.ts";

const LAST_ID = IDS_PER_CONTAINER - 1;
const REASON = `its user namespace has only the ids 0 to ${LAST_ID}; add "userns_mode: host" to that service`;
/** The test of find(1) for what not everybody can read. */
const UNREADABLE = "( ! -perm -o=r -o -type d ! -perm -o=x )";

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
      } ${file}, because ${REASON}, or give such files other owners`;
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

/** Returns the path and the owner of a file; empty if there is none. */
async function firstUnusable({ path, isReadOnly, idMaps }: Tree): Promise<string> {
  const tests = `( ${beyondLastId("uid", idMaps)} -o ${beyondLastId("gid", idMaps)} )${
    isReadOnly ? ` ${UNREADABLE}` : ""
  }`;
  const args = ["-H", path, ...tests.split(" "), "-printf", "%p, which belongs to %U:%G", "-quit"];
  // Files that disappear meanwhile make find fail, but it goes on with the others.
  return (await runCommand({ program: "find", args, timeoutMs: Infinity })).stdout;
}

/** Returns the test of find(1) for the ids that a container of Docker sees above {@linkcode LAST_ID}. */
function beyondLastId(kind: keyof IdMaps, idMaps: IdMaps | undefined): string {
  if (idMaps === undefined) return `-${kind} +${LAST_ID}`;
  return idMaps[kind].map(({ inside, outside, size }) =>
    `-${kind} +${outside + Math.max(LAST_ID - inside, -1)} -${kind} -${outside + size}`
  ).join(" -o ");
}
