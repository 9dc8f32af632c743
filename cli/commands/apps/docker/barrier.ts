/**
 * Keeps a habitual `docker compose up` from starting a second database on a folder in place, also where Docker can bind an unbindable mount.
 * The stopped containers stay, for the way back. They join a network that does not exist, so they cannot start, and placeholders take the
 * names that Compose needs to replace them.
 */

import { commonFolder } from "../../../../agent/spec/folders.ts";
import { normalizedName } from "../../../compose/model/project_files.ts";
import { realPath } from "../../../compose/reaches.ts";
import type { FolderInPlace } from "../../../compose/types.ts";
import type { Io } from "../../../io.ts";
import { formatLines } from "../../../output/mod.ts";
import type { DeployTask } from "../deployment.ts";
import type { Changes } from "../journal/changes.ts";
import { type DockerContainer, DockerEngine } from "./engine.ts";
import { labelOf, nameOf, writtenPaths } from "./project.ts";

/** Docker's error shows this name. */
const NETWORK = "moved-to-hypercore";
const SUFFIX = "-moved";
/** Label of a placeholder, with the name of the application. */
const LABEL = "hypercore.moved";

/** Blocks the containers that write to folders in place, once the move has succeeded. Can be repeated, and reports what it cannot do. */
export async function raiseBarriers({ places }: Pick<Changes, "places">, io: Io): Promise<void> {
  for (const { application, writers } of places) {
    for (const { id, name } of writers) {
      await block(id, { name, application, engine: DockerEngine.find(io)! }).catch((error) =>
        io.err(
          formatLines([`warning: Docker may be able to start ${name} on the live files: ${error.message}`]),
        )
      );
    }
  }
}

/** Returns the task that blocks the stopped containers of a project whose folders go in place only after its move. */
export function planLateBarrier(
  folders: readonly FolderInPlace[],
  { engine, io }: { engine: DockerEngine; io: Io },
): DeployTask {
  const [{ application }] = folders, paths = folders.map(({ path }) => path);
  return {
    async rolledOut() {
      const { containers } = await engine.state().catch(() => ({ containers: [] })); // Docker may be disabled by now
      const stopped = ofProject(application, containers).filter((each) =>
        !each.State.Running && !nameOf(each).endsWith(SUFFIX)
      );
      await raiseBarriers({ places: [{ application, paths, writers: writersOf(paths, stopped) }] }, io);
    },
  };
}

/** Returns those containers that can write at, in or around these real paths. */
export function writersOf(
  paths: readonly string[],
  containers: readonly DockerContainer[],
): { id: string; name: string }[] {
  return containers.filter((each) => commonFolder(writtenPaths([each]).map(realPath), paths))
    .map((each) => ({ id: each.Id, name: nameOf(each) }));
}

async function block(
  id: string,
  { name, application, engine }: { name: string; application: string; engine: DockerEngine },
): Promise<void> {
  const [container] = await engine.inspect("container", [id]);
  if (container === undefined) return;
  if (nameOf(container) === name) await engine.change(["rename", id, name + SUFFIX]);
  // An image that Compose has built would make a placeholder a part of the project.
  const flags = [
    `--label=${LABEL}=${application}`,
    "--label=com.docker.compose.project=",
    `--entrypoint=/${NETWORK}`,
  ];
  // Compose creates the successor of a container under the second name.
  for (const taken of [name, `${id.slice(0, 12)}_${name}`]) {
    if ((await engine.inspect("container", [taken])).length > 0) continue;
    await engine.change(["create", `--name=${taken}`, ...flags, container.Image]);
  }
  await engine.change(["network", "connect", NETWORK, id]);
}

/** Lets Compose create the containers of an application's project, and blocks them again. */
export async function withoutBarrier(
  create: () => Promise<unknown>,
  { application, engine }: { application: string; engine: DockerEngine },
): Promise<void> {
  const names = await liftBarrier(application, engine);
  try {
    await create();
  } finally {
    for (const each of await engine.inspect("container", names)) {
      await block(each.Id, { name: nameOf(each), application, engine });
    }
  }
}

/** Lets Docker run the project of an application again, and returns the names that were taken. Can be repeated. Throws `CommandError`. */
export async function liftBarrier(application: string, engine: DockerEngine): Promise<string[]> {
  const { containers } = await engine.state();
  const placeholders = containers.filter(({ Config }) => Config.Labels?.[LABEL] === application);
  if (placeholders.length > 0) await engine.change(["rm", "--volumes", ...placeholders.map(({ Id }) => Id)]);
  for (const container of ofProject(application, containers)) {
    const { Id, NetworkSettings } = container, name = nameOf(container);
    if (name.endsWith(SUFFIX)) await engine.change(["rename", Id, name.slice(0, -SUFFIX.length)]);
    if (NetworkSettings?.Networks?.[NETWORK]) {
      await engine.change(["network", "disconnect", "--force", NETWORK, Id]);
    }
  }
  return placeholders.map(nameOf);
}

function ofProject(application: string, containers: readonly DockerContainer[]): DockerContainer[] {
  return containers.filter((each) => normalizedName(labelOf(each, "project") ?? "") === application);
}
