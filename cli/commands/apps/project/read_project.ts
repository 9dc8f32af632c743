import type { Application, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { UsageError } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { printable } from "../../../output/mod.ts";
import { serviceNameOf } from "../../../parse/values.ts";
import { requireFilesHere } from "../../../current_project/away_directory.ts";
import { composeInput } from "../../../current_project/mod.ts";
import type { DeployOptions } from "../deployment/deployment.ts";
import { type DockerMountOptions, readWithUserHome } from "../consent/user_home.ts";
import { withKeptNames, withOfflineNames } from "./kept_names.ts";

/** The options that decide how a project is read. */
export type ReadOptions = DeployOptions & DockerMountOptions & {
  /** Whether to read the project as a new application if no agent responds. */
  isAgentOptional?: true;
};

/** Reads the Compose files that the options select. */
export async function readProject(
  options: ReadOptions & { services: readonly string[] },
  io: Io,
): Promise<ComposeApplication> {
  const input = composeInput(options, io);
  await requireFilesHere(input, { options, io });
  const services = options.activeServices ?? options.services;
  const named = options.printRequest ? withOfflineNames(input) : await withKeptNames(input, { options, io })
    .catch((error) => options.isAgentOptional ? input : Promise.reject(error));
  return await readWithUserHome({ ...named, services }, { options, io });
}

/**
 * Returns the named services, or all services if `given` is empty. Throws {@linkcode UsageError} for an
 * unknown name.
 */
export function selectServices({ name, services }: Application, given: readonly string[]): Service[] {
  return given.length === 0 ? services : given.map((text) => {
    const found = services.find(({ name }) => name === serviceNameOf(text));
    if (found !== undefined) return found;
    const known = services.map(({ name }) => name).join(", ");
    throw new UsageError(`"${name}" has no service "${printable(text)}", only ${known}`);
  });
}

/** Returns the images to build for the named services, or for all services if `names` is empty. */
export function buildsOf(
  names: readonly string[],
  project: ComposeApplication,
): ComposeApplication["builds"] {
  const templates = selectServices(project.application, names).map(({ template }) => template);
  return project.builds.filter(({ image }) => templates.some(({ imageRef }) => imageRef === image));
}
