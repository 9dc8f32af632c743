/**
 * The only file in apps/ that loads ../migration/. A command needs that code in three cases: the user passes
 * `--from-docker` or `--to-docker`, Docker is installed and may run the same project, or the journal of an
 * interrupted migration must be resolved.
 */

import type { Io } from "../../io.ts";
import { hasDockerCommand } from "./deployment/docker_command.ts";
import type { MigrationRecovery } from "./journal/cleanup_process.ts";

/** Imports the module that migrates projects from Docker. It is loaded only when needed. */
export function loadMigration() {
  return import("../migration/mod.ts");
}

/** Loads the code of `down --to-docker`. */
export async function loadToDocker() {
  return (await import("../migration/to_docker/mod.ts")).toDocker;
}

/**
 * Imports only the checks that `up` and `run` make on a machine with Docker, because loading the whole migration
 * would slow down each of these commands. Returns undefined if the user's PATH has no `docker`.
 */
export async function loadChecksIfDockerIsInstalled(io: Io) {
  return hasDockerCommand(io) ? await import("../migration/coexistence/mod.ts") : undefined;
}

/** Loads the code that rolls back or completes an interrupted migration. */
export async function loadRecovery(): Promise<MigrationRecovery> {
  return (await loadMigration()).recovery;
}
