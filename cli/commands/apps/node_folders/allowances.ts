import { commonFolder, namedNode } from "../../../../agent/spec/folders.ts";
import type { FolderHome } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { allowCommand, entryFor, subjectOf } from "../../../../agent/node/root_access.ts";
import { CommandError } from "../../../exit.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import type { DeployTask } from "../deployment.ts";
import type { Bind } from "./binds.ts";
import type { NodeView } from "./conversions.ts";
import { survey, type Surveyor } from "./survey.ts";

type Homes = readonly Pick<FolderHome, "node" | "paths">[];

/**
 * Returns the task in which root allows the paths that services go on mounting from this node; none if it lacks none. A dry run allows
 * nothing, so it plans the services without these mounts.
 */
export async function planAllowances(
  binds: readonly Bind[],
  deployment: Surveyor & { homes: Homes },
): Promise<DeployTask[]> {
  const { root, isDryRun, homes } = deployment;
  if (root === undefined) return [];
  const found = await Promise.all(
    binds.map(async (bind) => ({ ...bind, entry: await root.missingEntry(bind.mount) })),
  );
  const refused = found.filter(({ entry }) => entry !== undefined);
  if (refused.length === 0) return [];
  const { nodes } = await survey(refused.map(({ path }) => path), deployment);
  const lacking = refused.filter((bind) => isNeededHere(bind, { nodes, homes }));
  if (lacking.length === 0) return [];
  const { node, facts } = nodes.find(({ isCalled }) => isCalled)!;
  // The agent would refuse it too, but not in a dry run.
  const absent = lacking.find(({ path, mount }) => !mount.createSource && facts.get(path)!.kind === "absent");
  if (absent !== undefined) {
    throw new CommandError(
      `${deployment.action}: service "${absent.service.name}" mounts ${
        printable(absent.path)
      }, which does not exist on ${node}; create it`,
    );
  }
  // Of two entries for one path, the writable one is the shorter, and counts.
  const sorted = lacking.map(({ entry }) => entry!).sort((a, b) => b.length - a.length);
  const entries = [...new Map(sorted.map((entry) => [subjectOf(entry), entry])).values()].sort();
  for (const { service: { template }, mount } of isDryRun ? lacking : []) {
    template!.mounts = template!.mounts.filter((each) => each !== mount);
  }
  const { name } = deployment.project.application;
  const command = allowCommand(...entries.map((each) => entryFor(name, each)));
  let withdraw: (() => Promise<void>) | undefined;
  return [{
    paragraph: {
      text: formatLines([
        `! allows the application ${name} these paths of ${node}, like: ${command}`,
      ]),
      needsConsent: deployment.project.reaches.some(({ kind }) => kind === "folder"),
    },
    json: { allows: entries },
    accept: async () => void (withdraw = await root.allow(entries)),
    // From here on, replicas that need them may outlast a failure.
    fill: () => Promise.resolve(void (withdraw = undefined)),
    undo: async () => await withdraw?.(),
  }];
}

/** Reports whether a service is to find its path on the called node, and allowing it there is enough. */
function isNeededHere(
  { service, path }: Bind,
  { nodes, homes }: { nodes: readonly NodeView[]; homes: Homes },
): boolean {
  const called = nodes.find(({ isCalled }) => isCalled);
  if (called === undefined) return false;
  const others = nodes.filter((node) => node !== called).map(({ facts }) => facts.get(path)!.kind);
  if (service.isGlobal) return !others.includes("refused");
  const named = namedNode(service.template!);
  if (named !== undefined) return [called.node, called.nodeId].includes(named);
  const used = homes.filter(({ paths }) => commonFolder(paths, [path]) !== undefined);
  if (used.length > 0) return used.some(({ node }) => node === called.node);
  const hasFiles = (kind: string) => !["refused", "absent", "empty"].includes(kind);
  return !others.some(hasFiles) &&
    (hasFiles(called.facts.get(path)!.kind) || others.every((kind) => kind === "refused"));
}
