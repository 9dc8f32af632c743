import { resolve } from "node:path";
import { checkDataFormat } from "../../../agent/node/data_format.ts";
import { SourceDisks } from "../../../agent/node/root_access.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { isRootOnNode } from "../../client/on_node.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { printable } from "../../output/mod.ts";

/**
 * Runs `hypercore node forget-disk PATH`, with which root declares that the files at a path are no longer on
 * the file system for which workloads wait.
 */
export async function forgetDisk(given: string, options: ClientOptions, io: Io): Promise<void> {
  const path = resolve(io.cwd(), given);
  const refuse = (reason: string, cause?: unknown) =>
    new CommandError(printable(`Cannot forget the disk of "${path}": ${reason}`, Infinity), undefined, {
      cause,
    });
  if (!isRootOnNode({ options, io })) {
    throw refuse("run the command as root on the node itself, while its agent runs");
  }
  const mountPoints = await checkDataFormat(options.dataDir)
    .then(() => new SourceDisks(options.dataDir).forget(path))
    .catch((error) => Promise.reject(refuse(reasonOf(error), error)));
  if (mountPoints.length === 0) throw refuse("this node waits for no unmounted file system there");
  await printDone(
    `Workloads now get the files that are at ${path}, and no longer wait for a file system at ${
      mountPoints.join(", ")
    }.`,
    io,
  );
}
