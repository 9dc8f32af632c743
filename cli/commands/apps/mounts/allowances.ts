import { allowCommand, entryFor, subjectOf } from "../../../../agent/node/root_access.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment, DeployTask } from "../deployment.ts";
import type { Bind } from "./binds.ts";
import { rootAccess } from "./root.ts";

/**
 * Returns the task in which root allows the paths that services go on mounting from this node; none if it lacks none. A dry run allows
 * nothing, so it plans the services without these mounts.
 */
export async function planAllowances(
  binds: readonly Bind[],
  deployment: Deployment,
): Promise<DeployTask[]> {
  const { isDryRun, known: { node } } = deployment;
  const root = rootAccess(deployment);
  if (root === undefined) return [];
  const found = await Promise.all(
    binds.map(async (bind) => ({ ...bind, entry: await root.missingEntry(bind.mount) })),
  );
  const lacking = found.filter(({ entry }) => entry !== undefined);
  if (lacking.length === 0) return [];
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
