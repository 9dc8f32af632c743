/** Rolls back or completes a migration in either direction, from the changes in its journal. */

import type { Api } from "../../client/mod.ts";
import { findApplication } from "../../client/names.ts";
import type { Changes } from "../apps/deployment/changes.ts";
import type { MigrationRecovery } from "../apps/journal/cleanup_process.ts";
import { type Undo, undoChanges } from "../apps/journal/undo.ts";
import { restoreDockerBlock } from "../apps/docker_engine/docker_block.ts";
import { DockerEngine } from "../apps/docker_engine/engine.ts";
import { returnToDocker } from "./from_docker/undo.ts";
import { completeMigrationsToDocker, removeRemaining } from "./to_docker/completion.ts";

/**
 * Rolls back a migration from Docker: reverses the changes in Docker, and then restarts the services that
 * were stopped in the cluster.
 */
export const undoMigration: Undo = async (journal, undoing) => {
  if (!await returnToDocker(journal, undoing)) return "serving";
  for (const lifted of journal.changes.liftedBarriers) {
    await restoreDockerBlock(lifted, DockerEngine.find(undoing.io)!);
  }
  return await undoChanges(journal, undoing);
};

/**
 * Undoes or completes a migration whose command was killed, based on the changes that the command had logged
 * in its journal.
 */
export const recovery: MigrationRecovery = {
  async undo(journal, undoing) {
    if (await mayStillSucceed(journal.changes, undoing.api)) return "rolling out";
    await removeRemaining(journal.changes.departures, undoing);
    return await undoMigration(journal, undoing);
  },
  complete: ({ changes, save }, undoing) =>
    completeMigrationsToDocker(changes.departures, { ...undoing, save }),
};

/**
 * Reports whether a migration from Docker is in its last rollout, and clients can already reach the migrated
 * services. Such a migration is rolled back only if that rollout fails.
 */
async function mayStillSucceed({ takeOvers, covers }: Changes, api: Api): Promise<boolean> {
  if (takeOvers.length < covers.length || !takeOvers.some(({ isExposed }) => isExposed)) return false;
  return (await findApplication(api, takeOvers.at(-1)!.application))?.status === "rolling out";
}
