/**
 * Finds a Compose project among Docker's containers and volumes, by the labels that Compose gives them. Does
 * no I/O.
 */

import { normalizedName } from "../../../compose/project_name.ts";
import { serviceNameOf } from "../../../parse/values.ts";
import type { DockerContainer, DockerImage, DockerNetwork, DockerState, DockerVolume } from "./engine.ts";

/** The containers and volumes that a Compose project has in Docker. */
export interface DockerProject {
  /** The project's name in Docker. Unlike an application name, it can contain underscores. */
  name: string;
  /**
   * The service containers, ordered by container number. Excludes one-off containers of `docker compose run`.
   */
  containers: DockerContainer[];
  /** The volumes that Compose has created for the project. */
  volumes: DockerVolume[];
}

/** Returns all projects of an engine. */
export function projectsOf({ containers, volumes }: DockerState): DockerProject[] {
  const names = new Set([...containers, ...volumes].flatMap((each) => labelOf(each, "project") ?? []));
  const numberOf = (container: DockerContainer) => Number(labelOf(container, "container-number"));
  return [...names].sort().map((name) => ({
    name,
    // Select only containers that Compose created for services, which have the label `oneoff=False`. The
    // project label is not enough, because a `docker run` container inherits it from an image that Compose
    // built.
    containers: containers.filter((each) =>
      labelOf(each, "project") === name && labelOf(each, "oneoff") === "False"
    )
      .sort((a, b) => numberOf(a) - numberOf(b)),
    volumes: volumes.filter((each) => labelOf(each, "project") === name),
  })).filter(({ containers, volumes }) => containers.length + volumes.length > 0);
}

/**
 * Returns the Docker projects whose normalized name equals the application's name. If there are several, such
 * as `my_shop` and `my-shop`, prefers the ones that were started in one of `folders`.
 */
export function projectsNamed(
  application: string,
  { projects, folders }: { projects: readonly DockerProject[]; folders: readonly string[] },
): DockerProject[] {
  const named = projects.filter(({ name }) => normalizedName(name) === application);
  const here = projectsIn(folders, named);
  return here.length > 0 ? here : named;
}

/** Returns Docker's state without the containers of the given projects. */
export function without(projects: readonly DockerProject[], docker: DockerState): DockerState {
  const ids = new Set(projects.flatMap(({ containers }) => containers).map(({ Id }) => Id));
  return { ...docker, containers: docker.containers.filter(({ Id }) => !ids.has(Id)) };
}

/** Returns the projects whose containers were started in one of the given directories. */
export function projectsIn(
  directories: readonly string[],
  projects: readonly DockerProject[],
): DockerProject[] {
  return projects.filter((project) =>
    directoriesOf(project).some((directory) => directories.includes(directory))
  );
}

/** Returns the directories in which a project's containers were started. */
export function directoriesOf({ containers }: DockerProject): string[] {
  return [...new Set(containers.flatMap((each) => labelOf(each, "project.working_dir") ?? []))];
}

/** Returns the sources of the containers' writable bind mounts. */
export function writtenPaths(containers: readonly DockerContainer[]): string[] {
  return containers.flatMap(({ Mounts }) => Mounts).filter(({ Type, RW }) => Type === "bind" && RW).map((
    { Source },
  ) => Source);
}

/** Returns the cluster's name for the Compose service that a container or built image belongs to. */
export function serviceOf(object: DockerContainer | DockerImage): string {
  return serviceNameOf(labelOf(object, "service") ?? "");
}

/** Whether a container or built image belongs to the Docker project that corresponds to the application. */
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

export function isAnonymous({ Name }: DockerVolume): boolean {
  return /^[0-9a-f]{64}$/.test(Name);
}
