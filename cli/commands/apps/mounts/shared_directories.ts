/**
 * Handles mounts that overlap another application's managed directory. They stay bind mounts on that
 * directory's node, where they see the live files.
 */

import { namedNode, overlaps } from "../../../../agent/spec/directories.ts";
import { isSystemPath } from "../../../../agent/spec/mounts.ts";
import type { GetFoldersResponse } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { SharedFolder } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Paragraph } from "../deployment/question.ts";
import { type Bind, bindsOf } from "./binds.ts";

/** A bind mount that gets the live files of another application's managed directory. */
export type Sharing = Bind & { folder: SharedFolder };

type Known = Pick<GetFoldersResponse, "shared" | "homes">;

/**
 * Finds the bind mounts that overlap another application's managed directory, and pins their services to that
 * directory's node. Returns the mounts.
 */
export function useSharedDirectories(
  { application: { services } }: ComposeApplication,
  known: Known,
): Sharing[] {
  return bindsOf(services).flatMap((bind) => {
    const folder = known.shared.find((each) => isMeant(each, { bind, known }));
    const template = bind.service.template;
    if (folder === undefined) return [];
    bind.mount.pinned = true;
    // Constrain the service to the node that has the other application's managed directory, unless the
    // service already names a node. Its other bind mounts do not count as naming one, because they may become
    // managed directories, which can move.
    const named = namedNode({ ...template, mounts: [bind.mount] });
    if (named === undefined) template.constraints.push(`node.name=${folder.node}`);
    return { ...bind, folder };
  });
}

/** Returns the part of the prompt that asks about new mounts of other applications' managed directories. */
export function sharingParagraph(all: readonly Sharing[]): Paragraph | undefined {
  const added = all.filter(({ folder, path }) => !folder.mounts.some(({ mount }) => mount!.source === path));
  if (added.length === 0) return undefined;
  const lines = added.map(({ service, folder: { application, path, node } }) =>
    `! ${service.name} mounts the live files that ${application} has at ${path}, so it stays on ${node}, and cannot run while those files are on another node`
  );
  const advice = 'To let such projects fail over together, list them under "include" in one Compose file.';
  return { text: formatLines([...new Set(lines)]), general: [advice], needsConsent: true };
}

/**
 * Whether a service's bind mount refers to the given managed directory of another application, rather than to
 * the same path on another node.
 */
function isMeant(
  directory: SharedFolder,
  { bind: { service, path }, known }: { bind: Bind; known: Known },
): boolean {
  if (isSystemPath(path) || !overlaps(path, directory.path)) return false;
  if (service.isGlobal || service.template.onePerNode) return false;
  const named = namedNode(service.template);
  if (named !== undefined) return named === directory.node;
  const used = known.homes.filter(({ paths }) => paths.includes(path)).map(({ node }) => node);
  // Whether the service already mounts this path from inside the other application's managed directory. If
  // so, the service follows that directory when it moves to another node.
  const follows = path.length >= directory.path.length &&
    directory.mounts.some(({ mount }) => mount!.source === path);
  return used.length === 0 || used.includes(directory.node) || follows;
}
