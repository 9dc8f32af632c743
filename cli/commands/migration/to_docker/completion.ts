/**
 * Completes a migration back to Docker whose command died after removing the application. At that point, only
 * Docker can still run the project.
 */

import { RootAccess } from "../../../../agent/node/root_access.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../../client/mod.ts";
import { findApplication } from "../../../client/names.ts";
import { selectedVolumes } from "../from_docker/present.ts";
import type { Undoing } from "../../apps/journal/undo.ts";
import type { MigrationToDocker } from "../../apps/deployment/changes.ts";
import {
  beginCopies,
  finishCopies,
  installCopies,
  openCopies,
  receiveCopies,
  removeReleased,
  requireSpace,
} from "./copies.ts";
import { requireStopped, restorePolicies, startProject } from "./docker_project.ts";

/**
 * When several applications migrate back together, removes the ones that are still in the cluster. Such a
 * migration is always completed, never undone.
 */
export async function removeRemaining(
  migrations: readonly MigrationToDocker[],
  { api }: Undoing,
): Promise<void> {
  for (const { application } of migrations.length > 1 ? migrations : []) {
    if (await findApplication(api, application) !== undefined) {
      await changeApplication("remove", { application, api });
    }
  }
}

/**
 * Puts the remaining data copies in place, and starts the projects in Docker. Returns false without changing
 * anything if one of the applications is still in the cluster. Idempotent; `save` stores the progress. Throws
 * an Error on failure.
 */
export async function completeMigrationsToDocker(
  migrations: readonly MigrationToDocker[],
  { save, ...undoing }: Undoing & { save: () => Promise<void> },
): Promise<boolean> {
  const { api, io } = undoing;
  for (const { application } of migrations) {
    const state = await findApplication(api, application);
    if (state?.status === "removing") throw new Error(`the cluster is still removing "${application}"`);
    if (state !== undefined) return false;
  }
  for (const migration of migrations.filter(({ isInstalled }) => !isInstalled)) {
    using held = new DisposableStack();
    const leaving = { ...await returningProjectOf(migration, undoing), held };
    await requireStopped(migration.destinations, leaving);
    // Copy the volumes' data to the host paths and Docker volumes again. Since the interrupted command died,
    // the agent may have remounted the managed directories, and local programs may have written to them.
    const copies = await openCopies(migration.destinations, leaving);
    await requireSpace(copies, leaving);
    await beginCopies(copies, leaving);
    await finishCopies(copies, leaving);
    await receiveCopies(copies, leaving);
    await installCopies(copies, leaving);
    migration.isInstalled = true;
    await save();
  }
  for (const migration of migrations) {
    const leaving = await returningProjectOf(migration, undoing);
    const { signal } = leaving;
    await restorePolicies(leaving, signal);
    const released = await selectedVolumes({ names: migration.released, slots: [] }, api);
    await removeReleased(released.map(({ name }) => name), leaving);
    const runs = migration.wasRunning &&
      await startProject(leaving, { except: migration.idleServices, recreates: migration.recreates, signal });
    await io.err(
      `${migration.application} was migrated back to Docker, and ${
        runs ? "is running there" : "is not running"
      }\n`,
    );
  }
  return migrations.length > 0;
}

/** Stops or removes an application, and waits for the outcome. Throws an Error with a reason. */
export async function changeApplication(
  verb: "stop" | "remove",
  { application, graceMs, api }: { application: string; graceMs?: number; api: Api },
): Promise<void> {
  for await (const { event } of api.client(AppService)[verb]({ application, graceMs }, { timeoutMs: 0 })) {
    if (event.case === "outcome" && event.value.problem !== "") throw new Error(event.value.problem);
  }
}

async function returningProjectOf(
  { application, folder, cwd, env, selection, services }: MigrationToDocker,
  { options, api, io }: Undoing,
) {
  // Use the Compose options that were stored for this project, and set the missing ones to undefined
  // explicitly. Otherwise they would be inherited from the current command, which may be for another project.
  const own = selection &&
    { projectName: undefined, projectDirectory: undefined, userHome: undefined, ...selection };
  return {
    application,
    services,
    project: { application: { name: application }, folder },
    known: await api.client(AppService).getFolders({ application }),
    root: new RootAccess(options.dataDir, application),
    io: { ...io, cwd: () => cwd, env: (name: string) => env[name], environment: () => env },
    options: { ...options, ...own },
    api,
    signal: new AbortController().signal,
  };
}
