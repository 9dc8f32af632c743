/**
 * Chooses how a deployment provides the project's files: as bind mounts on a node (in place), or as copies.
 */

import { isOnNode, isRootOnNode } from "../../../client/on_node.ts";
import { UsageError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { DeployOptions, Mounting } from "../deployment/deployment.ts";

/**
 * Decides whether a deployment or job mounts the project's paths in place. Also returns the options, with a
 * remembered `--no-in-place` applied.
 *
 * Throws {@linkcode UsageError} if `--in-place` is used without root. Also throws if the default is probably
 * a mistake that would put data in an unexpected place: the user may have forgotten `sudo`, or a CI pipeline
 * will delete its checkout.
 */
export function chooseKind(
  command: Omit<Mounting, "isInPlace">,
): { isInPlace: boolean; options: DeployOptions } {
  const { project, known: { folders, isDeployed }, options, action, io } = command;
  const refuse = (reason: string) => new UsageError(printable(`${action}: ${reason}`, Infinity));
  const isRoot = isRootOnNode(command);
  const inPlace = options.inPlace ?? (folders?.wantsCopies ? false : undefined);
  if (inPlace && !isRoot) {
    throw refuse(
      "--in-place mounts the paths of a node; run it as root on that node, without --api, --context and --token",
    );
  }
  const written = project.localMounts.find(({ isReadOnly }) => !isReadOnly);
  const isFirst = !isDeployed && folders?.home === undefined && !folders?.origins.length;
  if (written !== undefined && isFirst && inPlace === undefined) {
    const subject = `service "${written.service}" writes to ${written.path}`;
    const copy = '"up --no-in-place" copies it into a volume instead';
    if (!isRoot && isOnNode(command)) {
      throw refuse(`${subject}, which only root can mount; use sudo and no token, or ${copy}`);
    }
    if (isRoot && io.env("CI") && !options.fromDocker) {
      throw refuse(
        `${subject}, which a CI pipeline may delete (the variable CI is set); "up --in-place" keeps the data there, and ${copy}`,
      );
    }
  }
  return { isInPlace: isRoot && inPlace !== false, options: { ...options, inPlace } };
}
