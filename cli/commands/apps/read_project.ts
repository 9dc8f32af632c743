import { readApplication } from "../../compose/mod.ts";
import type { ComposeApplication } from "../../compose/types.ts";
import type { Io } from "../../io.ts";
import { requireFilesHere } from "../away_folder.ts";
import { composeInput } from "../project.ts";
import type { DeployOptions } from "./deployment.ts";

/** Reads the Compose files that the options select. */
export async function readProject(
  options: DeployOptions & { services: readonly string[] },
  io: Io,
): Promise<ComposeApplication> {
  const input = composeInput(options, io);
  await requireFilesHere(input, { options, io });
  return readApplication({
    ...input,
    services: options.activeServices ?? options.services,
  });
}
