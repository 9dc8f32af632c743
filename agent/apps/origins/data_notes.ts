import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { Plan, Service, ServiceChange } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { commonDirectory, namedNode, pinnedDirectories, writtenDirectories } from "../../spec/directories.ts";
import { exclusiveShares, mountedShares } from "../../spec/shares.ts";
import type { DirectoryUse } from "../../scheduling/placement/directory_choice.ts";
import { replicaCount } from "../core/releases.ts";
import { tiedGroups } from "../core/service_groups.ts";
import { sharedWrites } from "../validation/shared_writes.ts";

export interface DataNotesOptions {
  changes: readonly ServiceChange[];
  /** The nodes on which the application has bind-mounted host directories that tie it to a node. */
  uses: readonly DirectoryUse[];
  isReachable: (nodeId: string) => boolean;
  /**
   * Returns whether a path on a node is inside a managed directory, whose files follow the application to any
   * home node.
   */
  isInPlace: (path: string, node: string) => boolean;
}

/**
 * Returns the messages for a plan that explain how a change affects the data of the services whose replicas
 * it starts.
 */
export function dataNotes(
  services: readonly Service[],
  options: DataNotesOptions,
): Pick<Plan, "details" | "notes" | "warnings"> {
  const actions = new Map(options.changes.map(({ service, action }) => [service, action]));
  const changed = services.filter((service) =>
    replicaCount(service) > 0 && !service.isGlobal &&
    !["keep", "configure"].includes(actions.get(service.name)!)
  );
  const directories = changed.flatMap((service) =>
    directoryNote(service, { ...options, action: actions.get(service.name)! })
  );
  const textsOf = (isRisk: boolean) =>
    directories.filter((each) => each.isRisk === isRisk).map(({ text }) => text);
  return {
    details: [...textsOf(false), ...changed.flatMap(sharingDetail)],
    notes: [...changed.length > 0 ? tiedGroups(services) : [], ...changed.flatMap(shareNotes)],
    warnings: [
      ...textsOf(true),
      ...changed.flatMap((service) => partingWarnings(service, { services, uses: options.uses })),
    ],
  };
}

/**
 * Returns a note that says which node has a service's bind-mounted directories. `isRisk` means that the data
 * is on a different node than the service, or on an unreachable one.
 */
function directoryNote(
  { name, template, startFirst }: Service,
  { uses, isReachable, isInPlace, action }: DataNotesOptions & { action: string },
): { text: string; isRisk: boolean }[] {
  const paths = pinnedDirectories(template);
  if (paths.length === 0) return [];
  const own = uses.filter(({ service }) => service === name);
  const known = own.length > 0 ? own : uses.filter((use) => commonDirectory(paths, use.paths) !== undefined);
  const nodes = new Set(
    known.map(({ nodeId, nodeName }) => isReachable(nodeId) ? nodeName : `${nodeName} (unreachable)`),
  );
  const directories = paths.join(", ");
  const named = namedNode(template);
  const hasFollowed = named !== undefined && paths.every((path) => isInPlace(path, named));
  const left = hasFollowed
    ? undefined
    : known.find(({ nodeId, nodeName }) => nodeId !== named && nodeName !== named);
  const place = named !== undefined
    ? `uses ${directories} of ${named}${
      left === undefined ? "" : `; what it wrote on ${left.nodeName} is not copied`
    }`
    : nodes.size === 0
    ? `will stay on the node on which it first uses ${directories}`
    : `stays on ${[...nodes].join(" and ")}, where its data in ${directories} is`;
  const stopsFirst = isOneOf(action, ["update", "recreate"]) && !startFirst &&
    writtenDirectories(template).length > 0;
  const isRisk = named === undefined ? known.some(({ nodeId }) => !isReachable(nodeId)) : left !== undefined;
  return [{
    text: `${name} ${place}${stopsFirst ? "; it stops before its new version starts" : ""}`,
    isRisk,
  }];
}

/** Returns the notes on how a service's network shares affect its backups, updates and failover. */
function shareNotes({ name, template }: Service): string[] {
  const [all, exclusive] = [mountedShares(template), exclusiveShares(template)];
  if (all.length === 0) return [];
  const backups = `${name} mounts ${all.join(", ")}; backups and mirrors leave out the files there`;
  if (exclusive.length === 0) return [backups];
  return [
    backups,
    `${name} writes to a share, so it stops before an update or a move, and fails over only once you declare its node lost; ` +
    "if two replicas may write there at once, list the volume in x-hypercore.shared_folders",
  ];
}

function sharingDetail(service: Service): string[] {
  const targets = sharedWrites(service).map(({ target }) => target);
  if (targets.length === 0) return [];
  return [
    `the ${service.replicas} replicas of ${service.name} write to the same data in ${targets.join(", ")}`,
  ];
}

/**
 * Returns warnings if this service is pinned to one node, while other services that mount the same host
 * directory stay on a different node. They would then no longer share that directory's files.
 */
function partingWarnings(
  { name, template }: Service,
  { services, uses }: { services: readonly Service[]; uses: readonly DirectoryUse[] },
): string[] {
  const named = namedNode(template);
  if (named === undefined) return [];
  return services.flatMap((other) => {
    const directory = commonDirectory(pinnedDirectories(other.template), pinnedDirectories(template));
    const homes = uses.filter(({ service }) => service === other.name);
    const isApart = homes.length > 0 &&
      !homes.some(({ nodeId, nodeName }) => [nodeId, nodeName].includes(named));
    if (directory === undefined || !isApart || namedNode(other.template) !== undefined) return [];
    return `${other.name} stays on ${
      homes[0].nodeName
    }, so its ${directory} is not that of ${name}; give both the same node`;
  });
}
