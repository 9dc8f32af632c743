/**
 * Finds stateful sets: services with the same image that each have their own data, such as the members of
 * etcd. They are spread over nodes, and are stopped one at a time. See docs/explanations/applications.md.
 */

import type { Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { writtenDirectories } from "../../spec/directories.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { groupsOf } from "../../spec/service_groups.ts";

/**
 * How long an update or a drain waits for a member of a stateful set that is down and not being started, in
 * milliseconds.
 */
export const MEMBER_WAIT_MS = 60_000;

/** A replica in a stateful set. `slot` is its index within its service, starting at 1. */
export interface SetReplica {
  id: string;
  slot: number;
  release: ServiceRelease;
}

/**
 * One member of a stateful set, such as one etcd instance. It consists of replicas that stop together,
 * usually because they share data, and can include replicas of several revisions.
 */
export type SetMember = readonly SetReplica[];

/**
 * Returns the stateful sets of an application, each with at least two members. `releases` may come from
 * several revisions, because a set survives a change of its image. `declaresVolumes` returns whether a
 * service's image has given each replica a volume.
 */
export function statefulSets(
  releases: readonly ServiceRelease[],
  declaresVolumes: (service: string) => boolean,
): SetMember[][] {
  const stateful = releases.filter(({ service }) =>
    !service.isGlobal && (dataOf(service).length > 0 || declaresVolumes(service.name))
  );
  const groups = groupsOf(stateful, ({ service }) => {
    const data = dataOf(service);
    return data.length > 0 || service.stopFirst ? [`service ${service.name}`, ...data] : [];
  });
  const groupByName = new Map(
    groups.flatMap((group) => group.members.map(({ service }) => [service.name, group])),
  );
  const memberOf = ({ slot, release: { service } }: SetReplica) =>
    groupByName.get(service.name) ?? `${service.name} ${slot}`;
  return groupsOf(stateful, ({ service }) => [`service ${service.name}`, ...imageKeys(service)])
    .map(({ members }) => [...Map.groupBy(members.flatMap(replicasOf), memberOf).values()])
    .filter((members) => members.length > 1);
}

/**
 * Returns the global services as stateful sets with one member per node. Global services that share volumes
 * form one set.
 */
export function globalSets(releases: readonly ServiceRelease[]): SetMember[][] {
  const global = releases.filter(({ service }) => service.isGlobal);
  const nodeOf = ({ id, release }: SetReplica) => release.nodes[release.replicaIds.indexOf(id)].id;
  return groupsOf(
    global,
    ({ service }) => [`service ${service.name}`, ...requestedVolumes(service.template)],
  )
    .map(({ members }) => [...Map.groupBy(members.flatMap(replicasOf), nodeOf).values()]);
}

/**
 * Finds the stateful set (a group of replicas that each keep their own data) that contains the replica
 * matching `isOwn`, and returns the replicas of its other members. Returns an empty list if the replica is in
 * no set.
 */
export function otherMembers(
  sets: readonly (readonly SetMember[])[],
  isOwn: (replica: SetReplica) => boolean,
): SetReplica[] {
  return sets.filter((members) => members.flat().some(isOwn)).flat().filter((member) => !member.some(isOwn))
    .flat();
}

/**
 * Returns whether two services have the same image, and names that differ only in numbers, such as `etcd1`
 * and `etcd2`.
 */
export function areNumbered(a: Service, b: Service): boolean {
  const [own, theirs] = [a, b].map(({ name }) => name.replaceAll(/[-_.]?\d+/g, ""));
  return own === theirs && imageKeys(a).some((key) => imageKeys(b).includes(key));
}

/**
 * Returns the keys by which services are recognized as having the same image: the image's name without its
 * version, and its digest if known. The digest is needed because built images are named after their services.
 */
export function imageKeys({ template }: Service): string[] {
  const { imageRef, imageDigest } = template;
  return [imageRef.replace(/(:[^:/@]*)?(@.*)?$/, ""), imageDigest].filter((key) => key !== "");
}

function dataOf({ template }: Service): string[] {
  return [...requestedVolumes(template), ...writtenDirectories(template)];
}

function replicasOf(release: ServiceRelease): SetReplica[] {
  return release.replicaIds.map((id, at) => ({ id, slot: release.nodes.at(at)?.slot ?? at + 1, release }));
}
