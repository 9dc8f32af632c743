/** Decides which volumes take the place of folders, and from which nodes they are filled. */

import { posix } from "node:path";
import type { Placed } from "../../../../agent/spec/folder_volumes.ts";
import { commonFolder, namedNode, overlaps } from "../../../../agent/spec/folders.ts";
import type { FolderHome } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { SourceUser } from "../../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import type { VolumePart } from "../../../../agent/spec/volume_parts.ts";
import type { SourceFacts } from "../../../../agent/node/root_access.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import { type Bind, treesOf } from "./binds.ts";
import { nodeVolumeName } from "../../../../runtime/volumes/generated_names.ts";

/** What a node has answered. See the message `NodeSurvey`. */
export interface NodeView {
  node: string;
  nodeId: string;
  isCalled: boolean;
  /** By the paths in the Compose file. */
  facts: Map<string, SourceFacts>;
  users: readonly Omit<SourceUser, "$typeName">[];
}

/** A folder or file that becomes a volume. */
export interface Conversion extends VolumePart {
  /** The outermost of the mounted paths. */
  path: string;
  facts: SourceFacts;
  /** The node whose folder it is. */
  source: NodeView;
  binds: readonly Bind[];
  /** Folders within it that stay where they are, as relative paths. */
  excluded: string[];
  /** Entries for the application's record. */
  places: Placed[];
}

/** What is known about an application and its cluster. */
export interface Situation {
  application: string;
  /** Prefix of error messages. */
  action: string;
  nodes: readonly NodeView[];
  /** Why the other members have not answered, by name. */
  missing: Readonly<Record<string, string>>;
  homes: readonly Pick<FolderHome, "node" | "paths">[];
  /** Whether the folders are those of the called node, whatever the others have. */
  isLocal: boolean;
  /** Paths that are left out, or are in volumes already. */
  elsewhere: readonly string[];
  /** Names of the cluster's volumes. */
  taken: ReadonlySet<string>;
}

/** Returns the conversions of these trees. Omits sockets, devices and the agent's own files. Throws {@linkcode CommandError}. */
export function planConversions(trees: readonly Bind[][], situation: Situation): Conversion[] {
  const located = trees.flatMap((tree) => {
    const source = sourceOf(tree, situation);
    return tree.map((bind) => ({ bind, source, facts: readable(bind, { source, situation }) }));
  }).filter(({ bind, facts: { kind } }) =>
    !["other", "agent"].includes(kind) && (kind !== "absent" || bind.mount.createSource)
  );
  // Symbolic links can lead two paths to the same files.
  return treesOf(located, ({ source, facts }) => `/${source.nodeId}${facts.realPath}`).map((tree) => {
    const [{ bind: { path }, source, facts }] = tree.toSorted((a, b) =>
      a.facts.realPath.length - b.facts.realPath.length
    );
    const volume = volumeName(path, situation);
    const binds = tree.map(({ bind }) => bind);
    const file = facts.kind === "file" ? posix.basename(facts.realPath) : "";
    const places = [...new Map(tree.map((each) => [each.bind.path, each.facts.realPath]))]
      .filter(([own, real]) =>
        own === path || !isWithin(own, path) ||
        posix.relative(path, own) !== posix.relative(facts.realPath, real)
      )
      .map(([own, real]) => ({ path: own, volume, subpath: file || posix.relative(facts.realPath, real) }));
    const inner = situation.elsewhere.filter((each) => isWithin(each, path));
    const conversion = {
      path,
      facts,
      volume,
      subpath: "",
      source,
      binds,
      excluded: inner.map((each) => posix.relative(path, each)),
      places: [...places, ...inner.map((each) => ({ path: each, volume: "", subpath: "" }))],
    };
    checkUsers(conversion, situation);
    return conversion;
  });
}

/** Reports whether there is something to copy, if only the owner and mode of an empty folder. */
export function hasSource({ facts }: Conversion): boolean {
  return facts.kind !== "absent";
}

/** Returns the workloads that mount something of a folder on its node. */
export function usersOf({ source, path, facts }: Conversion): NodeView["users"] {
  return source.users.filter((user) => commonFolder([user.path], [path, facts.realPath]) !== undefined);
}

/** Returns the node whose folder a tree of mounts means. Follows the placement of services with pinned folders. */
function sourceOf(tree: readonly Bind[], situation: Situation): NodeView {
  const { nodes, missing, homes, isLocal } = situation;
  const paths = tree.map(({ path }) => path).sort();
  const [path] = paths;
  const called = nodes.find(({ isCalled }) => isCalled)!;
  if (isLocal) return called;
  const named = tree.flatMap(({ service }) => namedNode(service.template!) ?? []);
  const used = homes.filter((home) => commonFolder(home.paths, paths) !== undefined).map(({ node }) => node);
  const find = (name: string) => nodes.find(({ node, nodeId }) => node === name || nodeId === name);
  const known = [...new Set((named.length > 0 ? named : used).map((name) => find(name)?.node ?? name))];
  if (known.length > 1) {
    throw refusal(
      situation,
      `${known.join(" and ")} each have a folder ${path} of their own, which one volume cannot replace; ${
        leaveOut(path)
      }`,
    );
  }
  if (known.length === 1) {
    const home = find(known[0]);
    if (home !== undefined) return home;
    const reason = missing[known[0]] ??
      `it is no member; name another node by the placement constraint "node.hostname == NODE"`;
    throw refusal(situation, `the data of ${path} is on ${known[0]}, which does not answer: ${reason}`);
  }
  const having = (...kinds: string[]) =>
    nodes.filter(({ facts }) => paths.some((each) => kinds.includes(facts.get(each)!.kind)));
  const filled = having("folder", "file", "other");
  if (filled.includes(called)) return called;
  if (filled.length > 1) {
    throw refusal(
      situation,
      `${
        filled.map(({ node }) => node).join(" and ")
      } each have files in ${path}; run the command on the one whose files count`,
    );
  }
  const [silent] = Object.keys(missing);
  if (filled.length === 0 && silent !== undefined) {
    throw refusal(situation, `${path} may be on ${silent}, which does not answer: ${missing[silent]}`);
  }
  const tiers = [filled, having("empty"), having("absent", "agent")];
  const best = tiers.find((tier) => tier.length > 0) ?? [called];
  return best.includes(called) ? called : best[0];
}

function readable(
  { path, mount }: Bind,
  { source: { node, facts }, situation }: { source: NodeView; situation: Situation },
): SourceFacts {
  const found = facts.get(path)!;
  if (found.kind === "agent" && !mount.readOnly) {
    throw refusal(
      situation,
      `${path} of ${node} overlaps the agent's data directory, which is never copied; ${leaveOut(path)}`,
    );
  }
  if (found.kind !== "refused") return found;
  throw refusal(situation, `${node} cannot read ${path}: ${found.refusal}`);
}

/** Throws if a volume would not give all users of a folder the same files as before. */
function checkUsers(conversion: Conversion, situation: Situation): void {
  const { path, binds, source } = conversion;
  const { application } = situation;
  const everywhere = binds.filter(({ service }) => service.isGlobal || service.template!.onePerNode);
  // Each replica of a global service gets a new volume of its own.
  const isFresh = !hasSource(conversion) && binds.every(({ service }) => service.isGlobal);
  if (everywhere.length > 0 && !isFresh) {
    const { name } = everywhere[0].service;
    throw refusal(
      situation,
      `${name} has its own ${path} on each node, which one volume cannot replace; ${leaveOut(path)}`,
    );
  }
  const inner = conversion.excluded.map((each) => posix.join(path, each));
  const other = usersOf(conversion).find((user) =>
    user.application !== application && !user.readOnly && !inner.some((each) => isWithin(user.path, each))
  );
  if (other === undefined) return;
  const how = overlaps(other.path, path) && other.path !== path ? ` in ${other.path}` : "";
  throw refusal(
    situation,
    `${
      nameOf(other)
    } on ${source.node} also writes to ${path}${how}, and would no longer see the same files; remove it, or ${
      leaveOut(path)
    }`,
  );
}

/** Returns the name by which commands know a workload. */
function nameOf({ application, service, workload }: NodeView["users"][number]): string {
  return application === "" ? workload : `${application}/${service}`;
}

function refusal({ action }: Situation, reason: string): CommandError {
  return new CommandError(`${action}: ${printable(reason, Infinity)}`);
}

function leaveOut(path: string): string {
  return `leave the folder on its node with --exclude-folder ${path}`;
}

/** Never returns the name of an existing volume, which a failed rollout may have left with outdated files. */
function volumeName(path: string, { application, taken }: Situation): string {
  for (let count = 1;; count++) {
    const name = nodeVolumeName(application, { path, count });
    if (!taken.has(name)) return name;
  }
}
