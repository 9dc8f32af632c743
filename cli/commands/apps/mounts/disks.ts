/** Finds out which local disks hold a deployment's directories, and how much space they use. */

import { statfsSync } from "node:fs";
import { mountsAt, readMountTable } from "../../../../runtime/volumes/mount_table.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import { realPath } from "../../../compose/external_access.ts";
import { formatBytes, formatLines } from "../../../output/mod.ts";
import type { CopiedDirectory, Deployment } from "../deployment/deployment.ts";
import type { Paragraph } from "../deployment/question.ts";

/**
 * Returns the part of the plan that lists directories whose data will move to another disk, because volumes
 * are stored in the agent's data directory. Returns undefined if there are none.
 */
export function diskChangeParagraph(
  directories: readonly CopiedDirectory[],
  deployment: Pick<Deployment, "options" | "io">,
): Paragraph | undefined {
  if (directories.length === 0 || !isRootOnNode(deployment)) return undefined;
  const { dataDir } = deployment.options;
  const table = readMountTable();
  const diskOf = (path: string) => mountsAt(path, table)[0];
  const target = diskOf(realPath(`${dataDir}/volumes`));
  const leaving = directories.filter(({ path }) => diskOf(path).device !== target.device);
  if (leaving.length === 0) return undefined;
  const lines = leaving.map(({ label, path }) =>
    `! moves the data of ${label} from the disk at ${withFreeSpace(diskOf(path).path)} to the disk at ${
      withFreeSpace(target.path)
    }`
  );
  return {
    text: formatLines(lines),
    needsConsent: true,
    isOnce: true,
    general: [
      `Volumes are stored in the data directory, ${dataDir}. To choose another data directory for a new node, use "hypercore install --data-dir".`,
    ],
  };
}

function withFreeSpace(mountPoint: string): string {
  const { bavail, bsize } = statfsSync(mountPoint);
  return `${mountPoint} (${formatBytes(bavail * bsize)} free)`;
}

/** Returns the disk usage of a local file or directory, in bytes; zero if it is missing. */
export async function diskUsage(path: string): Promise<number> {
  // Files that disappear meanwhile make du fail, but it still prints the sum.
  const du = new Deno.Command("du", { args: ["--summarize", "--block-size=1", "--", path], stderr: "null" });
  return parseInt(new TextDecoder().decode((await du.output()).stdout)) || 0;
}
