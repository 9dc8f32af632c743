/** Completes a way back whose command has died after it removed the application, so that only Docker can still run the project. */

import { RootAccess } from "../../../../agent/node/root_access.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { findApplication } from "../../../client/names.ts";
import { selectedVolumes } from "../docker/present.ts";
import type { Undoing } from "../docker/undo.ts";
import type { Departure } from "../journal/changes.ts";
import {
  beginCopies,
  finishCopies,
  installCopies,
  openCopies,
  receiveCopies,
  removeReleased,
} from "./copies.ts";
import { requireStopped, restorePolicies, startProject } from "./docker_project.ts";

/**
 * Installs the copies that are left, and starts the project in Docker. Returns false, and changes nothing, if the cluster has the
 * application. Can be repeated; `save` stores the progress. Throws an Error with a reason.
 */
export async function completeDeparture(
  departure: Departure,
  { options, api, io, save }: Undoing & { save: () => Promise<void> },
): Promise<boolean> {
  const { application, folder, cwd, env } = departure;
  const state = await findApplication(api, application);
  if (state?.status === "removing") throw new Error(`the cluster is still removing "${application}"`);
  if (state !== undefined) return false;
  using held = new DisposableStack();
  const { signal } = new AbortController();
  const leaving = {
    application,
    project: { application: { name: application }, folder },
    known: await api.client(AppService).getFolders({ application }),
    root: new RootAccess(options.dataDir, application),
    io: { ...io, cwd: () => cwd, env: (name: string) => env[name], environment: () => env },
    options,
    api,
    held,
    signal,
  };
  if (!departure.isInstalled) {
    await requireStopped(departure.destinations, leaving);
    // The agent may have covered the folders again, and programs of this machine may have written to them.
    const copies = await openCopies(departure.destinations, leaving);
    await beginCopies(copies, leaving);
    await finishCopies(copies, leaving);
    await receiveCopies(copies, leaving);
    await installCopies(copies, leaving);
    departure.isInstalled = true;
    await save();
  }
  await restorePolicies(leaving, signal);
  const released = await selectedVolumes({ names: departure.released, slots: [] }, api);
  await removeReleased(released.map(({ name }) => name), leaving);
  const runs = departure.wasRunning &&
    await startProject(leaving, { except: departure.idleServices, signal });
  await io.err(`${application} has left the cluster, and ${runs ? "runs in Docker" : "does not run"}\n`);
  return true;
}
