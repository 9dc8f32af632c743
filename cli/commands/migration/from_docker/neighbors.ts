/** Finds what Docker's projects share, and the order in which they must start. Does no I/O. */

import { overlaps } from "../../../../agent/spec/directories.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { belongsToNode } from "../../../../agent/spec/host/system_paths.ts";
import type { LabeledContainer } from "../label_routes.ts";
import { inDependencyOrder } from "../start_order.ts";
import { portsOf } from "./choices.ts";
import type { DockerContainer, DockerState } from "../../apps/docker_engine/engine.ts";
import {
  directoriesOf,
  type DockerProject,
  labelOf,
  nameOf,
  projectsOf,
} from "../../apps/docker_engine/project.ts";

/** Docker's built-in networks, in which containers cannot reach each other by name. */
const NAMELESS_NETWORKS = ["bridge", "host", "none"];

/** A Docker project with its running containers, or a running container that belongs to no project. */
export interface Neighbor {
  name: string;
  kind: "project" | "container";
  containers: DockerContainer[];
}

/**
 * A network, volume or directory that containers share. For two nested directories, `name` is the inner one.
 */
export interface SharedResource {
  kind: "network" | "volume" | "folder";
  name: string;
}

/**
 * Returns the projects and standalone containers that share something with these projects, directly or
 * through other projects.
 */
export function neighborsOf(projects: readonly DockerProject[], docker: DockerState): Neighbor[] {
  const all = projectsOf(docker);
  const isRunning = ({ State }: DockerContainer) => State.Running;
  const lone = docker.containers.filter((each) => isRunning(each) && labelOf(each, "oneoff") !== "False");
  const candidates: Neighbor[] = [
    ...all.filter(({ name }) => !projects.some((each) => each.name === name))
      .map(({ name, containers }) => ({
        name,
        kind: "project" as const,
        containers: containers.filter(isRunning),
      })),
    ...lone.map((each) => ({ name: nameOf(each), kind: "container" as const, containers: [each] })),
  ];
  const found: Neighbor[] = [];
  const queue: Containers[] = [...projects];
  for (const from of queue) {
    const added = candidates.filter((each) =>
      !found.includes(each) && sharedResourcesOf(from, each).length > 0
    );
    found.push(...added);
    queue.push(...added.filter(({ kind }) => kind === "project"));
  }
  return found;
}

/**
 * Returns the labels, networks and owning project of each running Docker container. `lostRoutes` uses them to
 * find the reverse proxy routes that a migration would break.
 */
export function labeledContainers(
  migrating: readonly DockerProject[],
  docker: DockerState,
): LabeledContainer[] {
  return docker.containers.filter(({ State }) => State.Running).map((container) => {
    const own = { containers: [container] };
    const project = labelOf(container, "oneoff") === "False" ? labelOf(container, "project") : undefined;
    return {
      owner: project ?? nameOf(container),
      isMigrating: migrating.some(({ name }) => name === project),
      labels: container.Config.Labels ?? {},
      networks: [...networksOf(own)],
      hasHostNetwork: container.HostConfig.NetworkMode === "host",
      mountsSocket: container.Mounts.some(({ Source }) => Source.endsWith("/docker.sock")),
      hasWebPort: portsOf(own).some(isWebPort),
    };
  });
}

function isWebPort(port: number): boolean {
  return port === 80 || port === 443;
}

type Containers = Pick<Neighbor, "containers">;

/** Returns what two sets of containers share. Ignores directories that both only read. */
export function sharedResourcesOf(a: Containers, b: Containers): SharedResource[] {
  const networks = [...networksOf(a).intersection(networksOf(b))].map((name): SharedResource => ({
    kind: "network",
    name,
  }));
  const data = sharedMounts(a, b).map(([own, other]): SharedResource =>
    own.Type === "volume"
      ? { kind: "volume", name: own.Name! }
      : { kind: "folder", name: [own.Source, other.Source].sort()[1] }
  );
  return [...new Map([...networks, ...data].map((tie) => [sharedResourceText(tie), tie])).values()];
}

export function sharedResourceText({ kind, name }: SharedResource): string {
  return `the ${kind === "folder" ? "directory" : kind} ${name}`;
}

/**
 * Sorts projects into start order. A project comes after the projects whose data it mounts and, if possible,
 * after the projects whose host names it uses. Reverse proxies come as late as possible, because some, such
 * as nginx, do not start unless their upstreams resolve.
 */
export function inStartOrder(projects: readonly DockerProject[]): DockerProject[] {
  const exposure = (project: DockerProject) =>
    Math.max(0, ...portsOf(project).map((port) => isWebPort(port) ? 2 : 1));
  const sorted = projects.toSorted((a, b) => exposure(a) - exposure(b));
  return inDependencyOrder(sorted, { requires: mountsDataOf, prefers: mentions });
}

function mountsDataOf(user: DockerProject, owner: DockerProject): boolean {
  const owns = (project: DockerProject, { Name, Source }: Mount) =>
    project.volumes.some((each) => each.Name === Name) ||
    directoriesOf(project).some((directory) => isWithin(Source, directory));
  return sharedMounts(user, owner).some(([used, owned]) =>
    owns(user, used) === owns(owner, owned) ? owned.RW && !used.RW : owns(owner, owned)
  );
}

/** Whether the environment variables or commands of `client` contain a host name that only `server` has. */
function mentions(client: DockerProject, server: DockerProject): boolean {
  const texts = client.containers.flatMap(({ Config }) => [...Config.Env ?? [], ...Config.Cmd ?? []]);
  const words = new Set(texts.flatMap((text) => text.split(/[^\w.-]+/)));
  return !hostsOf(server).difference(hostsOf(client)).isDisjointFrom(words);
}

function hostsOf({ containers }: Containers): Set<string> {
  const networks = containers.flatMap(({ NetworkSettings }) =>
    Object.values(NetworkSettings?.Networks ?? {})
  );
  return new Set([...containers.map(nameOf), ...networks.flatMap(({ Aliases }) => Aliases ?? [])]);
}

/** Returns the containers' networks, including the network namespaces that they own or join. */
function networksOf({ containers }: Containers): Set<string> {
  const names = containers.flatMap(({ Id, NetworkSettings, HostConfig: { NetworkMode } }) => [
    ...Object.keys(NetworkSettings?.Networks ?? {}),
    NetworkMode?.startsWith("container:") ? NetworkMode : `container:${Id}`,
  ]);
  return new Set(names.filter((name) => !NAMELESS_NETWORKS.includes(name)));
}

type Mount = DockerContainer["Mounts"][number];

function sharedMounts(a: Containers, b: Containers): [Mount, Mount][] {
  const [own, others] = [a, b].map(({ containers }) =>
    containers.flatMap(({ Mounts }) => Mounts).filter(({ Type, Source }) =>
      Type === "volume" || (Type === "bind" && !belongsToNode(Source))
    )
  );
  const isShared = (x: Mount, y: Mount) =>
    x.Type === y.Type &&
    (x.Type === "volume" ? x.Name === y.Name : (x.RW || y.RW) && overlaps(x.Source, y.Source));
  return own.flatMap((x) => others.filter((y) => isShared(x, y)).map((y): [Mount, Mount] => [x, y]));
}
