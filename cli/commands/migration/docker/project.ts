/** Finds a Compose project among Docker's containers and volumes, by the labels that Compose gives them. Without I/O. */

import { normalizedName } from "../../../compose/model/project_files.ts";
import { serviceNameOf } from "../../../parse/values.ts";
import type { DockerContainer, DockerImage, DockerNetwork, DockerState, DockerVolume } from "./engine.ts";

/** What Docker has of a Compose project. */
export interface DockerProject {
  /** Unlike the name of an application, it can have underscores. */
  name: string;
  /** The containers of its services, ordered by their numbers. Omits those of `docker compose run`. */
  containers: DockerContainer[];
  /** The volumes that Compose has created for it. */
  volumes: DockerVolume[];
}

/** Returns all projects of an engine. */
export function projectsOf({ containers, volumes }: DockerState): DockerProject[] {
  const names = new Set([...containers, ...volumes].flatMap((each) => labelOf(each, "project") ?? []));
  const numberOf = (container: DockerContainer) => Number(labelOf(container, "container-number"));
  return [...names].sort().map((name) => ({
    name,
    // A container of `docker run` inherits the project's label from an image that Compose has built, but not this one.
    containers: containers.filter((each) =>
      labelOf(each, "project") === name && labelOf(each, "oneoff") === "False"
    )
      .sort((a, b) => numberOf(a) - numberOf(b)),
    volumes: volumes.filter((each) => labelOf(each, "project") === name),
  })).filter(({ containers, volumes }) => containers.length + volumes.length > 0);
}

/**
 * Returns the projects whose name is that of an application. Of several, such as `my_shop` and `my-shop`, returns those that were
 * started in one of `folders`, if there are any.
 */
export function projectsNamed(
  application: string,
  { projects, folders }: { projects: readonly DockerProject[]; folders: readonly string[] },
): DockerProject[] {
  const named = projects.filter(({ name }) => normalizedName(name) === application);
  const here = projectsIn(folders, named);
  return here.length > 0 ? here : named;
}

/** Returns a state without the containers of these projects. */
export function without(projects: readonly DockerProject[], docker: DockerState): DockerState {
  const ids = new Set(projects.flatMap(({ containers }) => containers).map(({ Id }) => Id));
  return { ...docker, containers: docker.containers.filter(({ Id }) => !ids.has(Id)) };
}

/** Returns the projects whose containers were started in one of these folders. */
export function projectsIn(folders: readonly string[], projects: readonly DockerProject[]): DockerProject[] {
  return projects.filter((project) => foldersOf(project).some((folder) => folders.includes(folder)));
}

/** Returns the folders in which the containers of a project were started. */
export function foldersOf({ containers }: DockerProject): string[] {
  return [...new Set(containers.flatMap((each) => labelOf(each, "project.working_dir") ?? []))];
}

/** Returns the folders and files of this machine to which containers can write. */
export function writtenPaths(containers: readonly DockerContainer[]): string[] {
  return containers.flatMap(({ Mounts }) => Mounts).filter(({ Type, RW }) => Type === "bind" && RW).map((
    { Source },
  ) => Source);
}

/** Returns the name that the service of a container or built image has in an application. */
export function serviceOf(object: DockerContainer | DockerImage): string {
  return serviceNameOf(labelOf(object, "service") ?? "");
}

/** Reports whether a container or built image belongs to the project that has an application's name. */
export function isOfApplication(object: DockerContainer | DockerImage, application: string): boolean {
  return normalizedName(labelOf(object, "project") ?? "") === application;
}

export function nameOf({ Name }: DockerContainer): string {
  return Name.replace(/^\//, "");
}

/** Returns the label `com.docker.compose.KEY`. */
export function labelOf(
  object: DockerContainer | DockerImage | DockerNetwork | DockerVolume,
  key: string,
): string | undefined {
  return ("Config" in object ? object.Config.Labels : object.Labels)?.[`com.docker.compose.${key}`];
}
