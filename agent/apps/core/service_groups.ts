import { create } from "@bufbuild/protobuf";
import { type BackupPolicy, BackupPolicySchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppRevision, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { isSamePolicy, parseBackup } from "../../spec/backup_plan.ts";
import { pinnedDirectories } from "../../spec/directories.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { joinedService } from "../../spec/namespaces.ts";
import { groupsOf, type ServiceGroup } from "../../spec/service_groups.ts";
import { inOrder, replicaCount } from "./releases.ts";
import { slotId } from "../../../runtime/volumes/generated_names.ts";

/**
 * Prefix of the pseudo volume name that stands for a shared network namespace, which ties services into a
 * group as a shared volume does.
 */
const NETWORK = "network/";

type Revision = Pick<AppRevision, "services">;

/**
 * Returns the groups of services that must run together on one node, across the `current` revisions of an
 * application. `all` lists every revision, and is used to find the services' replica slots.
 */
export function serviceGroups(
  application: string,
  { current, all }: { current: readonly Revision[]; all: readonly Revision[] },
): ServiceGroup[] {
  const versions = Map.groupBy(
    current.flatMap(({ services }) => inOrder(services.map(({ service }) => service))).filter((
      { isGlobal },
    ) => !isGlobal),
    ({ name }) => name,
  );
  const owners = new Set([...versions.values()].flat().map(({ template }) => joinedService(template)));
  const tiesOf = (service: Service) => {
    const owner = joinedService(service.template) ?? service.name;
    return [...volumesOf(service), ...owners.has(owner) ? [`${NETWORK}${owner}`] : []];
  };
  return groupsOf(versions.keys(), (name) => versions.get(name)!.flatMap(tiesOf)).map(
    ({ members, volumes: ties }) => {
      const volumes = ties.filter((name) => !name.startsWith(NETWORK));
      const releases = all.flatMap(({ services }) => services);
      const slotIds = members.flatMap((service) => {
        const own = releases.filter((release) => release.service.name === service);
        const length = Math.max(0, ...own.map(({ replicaIds }) => replicaIds.length));
        return Array.from({ length }, (_, at) => slotId({ application, service, slot: at + 1 }));
      });
      return { services: members.map((name) => versions.get(name)![0]), volumes, slotIds };
    },
  );
}

/**
 * Returns a warning for each group of services that cannot move or fail over, because one of them has a bind
 * mount.
 */
export function tiedGroups(services: readonly Service[]): string[] {
  return groupsOf(services, volumesOf).flatMap(({ members }) => {
    const tied = members.find(isTied);
    const others = members.filter((service) => !isTied(service)).map(({ name }) => name);
    if (tied === undefined || others.length === 0) return [];
    return `the bind mount of ${tied.name} also keeps ${
      others.join(" and ")
    } from moving and failing over, because they share volumes`;
  });
}

/**
 * Returns an error text if, after changing from `before` to `services`, services would have to run on one
 * node because they share volumes, but those volumes are now on different nodes. `nodesOf` returns the names
 * of the nodes that have a volume. `declaredBy` returns the volumes that a replica's image has declared.
 */
export function joinProblem(
  services: readonly Service[],
  { application, before, nodesOf, declaredBy }: {
    application: string;
    before: readonly Service[];
    nodesOf: (volume: string) => readonly string[];
    declaredBy: (slotId: string) => readonly string[];
  },
): string | undefined {
  const usersOf = (all: readonly Service[]) =>
    all.flatMap((service) => {
      const length = replicaCount(service);
      const name = `${application}/${service.name}`;
      const declared = Array.from({ length }, (_, at) => ({
        name: length > 1 ? `${name}.${at + 1}` : name,
        volumes: [
          ...volumesOf(service),
          ...declaredBy(slotId({ application, service: service.name, slot: at + 1 })),
        ],
      }));
      return length > 0 ? declared : { name, volumes: volumesOf(service) };
    });
  const running = usersOf(before);
  const known = groupsOf(running, ({ volumes }) => volumes);
  for (const { volumes } of groupsOf(usersOf(services), ({ volumes }) => volumes)) {
    const [first, ...others] = volumes.filter((name) => nodesOf(name).length > 0);
    const apart = others.find((name) =>
      !nodesOf(name).some((node) => nodesOf(first).includes(node)) &&
      !known.some((group) => group.volumes.includes(first) && group.volumes.includes(name))
    );
    if (apart === undefined) continue;
    const [[to], [from]] = [first, apart].map(nodesOf);
    const user = running.find(({ volumes }) => volumes.includes(apart));
    const remedy = user === undefined
      ? `deploy them in separate services first, and bring them together with "hypercore move"`
      : `first run "${commandLine`hypercore move ${user.name} --to ${to}`}"`;
    return `volumes "${first}" on node "${to}" and "${apart}" on node "${from}" must be on one node for the services that share them; ${remedy}`;
  }
}

/** Returns whether a bind-mounted host directory pins a service, and thus its whole group, to its node. */
function isTied({ template }: Service): boolean {
  return pinnedDirectories(template).length > 0;
}

function volumesOf({ template }: Service): string[] {
  return requestedVolumes(template);
}

/**
 * Returns the services with the effective backup policy set in their templates. Services that share volumes
 * all get the strictest policy that any of them declares, or `fallback` if none declares one.
 */
export function withBackups(services: readonly Service[], fallback: BackupPolicy | undefined): Service[] {
  const groups = groupsOf(services, ({ template }) => requestedVolumes(template));
  return services.map((service) => {
    const group = groups.find(({ members }) => members.includes(service))?.members ?? [service];
    const declared = group.flatMap(({ declaredBackup }) => declaredBackup ?? []);
    const backup = declared.length > 1 ? strictest(declared) : declared.at(0) ?? fallback;
    return { ...service, template: { ...service.template, backup } };
  });
}

function strictest(policies: readonly BackupPolicy[]): BackupPolicy {
  const plans = policies.map((policy) => parseBackup(policy)!);
  return create(BackupPolicySchema, {
    everySeconds: Math.min(...plans.map(({ everySeconds }) => everySeconds)),
    stores: Math.max(...plans.map(({ stores }) => stores)),
    keep: Math.max(...plans.map(({ keep }) => keep)),
    ...policies.some(({ keepDaily }) => keepDaily !== undefined) &&
      { keepDaily: Math.max(...plans.map(({ keepDaily }) => keepDaily)) },
  });
}

/**
 * Returns whether a revision already declares these backup settings, both for the application and for each
 * service.
 */
export function isSameBackups(
  revision: AppRevision,
  { services, backup }: { services: readonly Service[]; backup: BackupPolicy | undefined },
): boolean {
  return isSamePolicy(revision.backup, backup) &&
    revision.services.every(({ service }) =>
      isSamePolicy(
        service.declaredBackup,
        services.find(({ name }) => name === service.name)?.declaredBackup,
      )
    );
}
