import type { Plan, Service, ServiceChange } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { commonFolder, namedNode, pinnedFolders, writtenFolders } from "../../../spec/folders.ts";
import type { FolderUse } from "../../placement/folder_choice.ts";
import { replicaCount } from "../core/releases.ts";
import { tiedGroups } from "../core/service_groups.ts";

export interface DataNotesOptions {
  changes: readonly ServiceChange[];
  /** Nodes on which the application has used pinned folders. */
  uses: readonly FolderUse[];
  isReachable: (nodeId: string) => boolean;
  /** Reports whether a path of a node is in a covered folder, which has the same files on every home. */
  isInPlace: (path: string, node: string) => boolean;
}

/** Returns what a change means for the data of the services that it starts replicas of, as sentences for its plan. */
export function dataNotes(
  services: readonly Service[],
  options: DataNotesOptions,
): Pick<Plan, "details" | "notes" | "warnings"> {
  const actions = new Map(options.changes.map(({ service, action }) => [service, action]));
  const changed = services.filter((service) =>
    replicaCount(service) > 0 && !service.isGlobal &&
    !["keep", "configure"].includes(actions.get(service.name)!)
  );
  const folders = changed.flatMap((service) =>
    folderNote(service, { ...options, action: actions.get(service.name)! })
  );
  const textsOf = (isRisk: boolean) =>
    folders.filter((each) => each.isRisk === isRisk).map(({ text }) => text);
  return {
    details: textsOf(false),
    notes: changed.length > 0 ? tiedGroups(services) : [],
    warnings: [
      ...textsOf(true),
      ...changed.flatMap((service) => [
        ...sharingWarning(service),
        ...partingWarnings(service, { services, uses: options.uses }),
      ]),
    ],
  };
}

/** Says on which node a service finds its folders. `isRisk` means that its data is on another node, or on an unreachable one. */
function folderNote(
  { name, template }: Service,
  { uses, isReachable, isInPlace, action }: DataNotesOptions & { action: string },
): { text: string; isRisk: boolean }[] {
  const paths = pinnedFolders(template!);
  if (paths.length === 0) return [];
  const own = uses.filter(({ service }) => service === name);
  const known = own.length > 0 ? own : uses.filter((use) => commonFolder(paths, use.paths) !== undefined);
  const nodes = new Set(
    known.map(({ nodeId, nodeName }) => isReachable(nodeId) ? nodeName : `${nodeName} (unreachable)`),
  );
  const folders = paths.join(", ");
  const named = namedNode(template!);
  const hasFollowed = named !== undefined && paths.every((path) => isInPlace(path, named));
  const left = hasFollowed
    ? undefined
    : known.find(({ nodeId, nodeName }) => nodeId !== named && nodeName !== named);
  const place = named !== undefined
    ? `uses ${folders} of ${named}${
      left === undefined ? "" : `; what it wrote on ${left.nodeName} is not copied`
    }`
    : nodes.size === 0
    ? `will stay on the node on which it first uses ${folders}`
    : `stays on ${[...nodes].join(" and ")}, where its data in ${folders} is`;
  const stopsFirst = ["update", "recreate"].includes(action) && writtenFolders(template!).length > 0;
  const isRisk = named === undefined ? known.some(({ nodeId }) => !isReachable(nodeId)) : left !== undefined;
  return [{
    text: `${name} ${place}${stopsFirst ? "; it stops before its new version starts" : ""}`,
    isRisk,
  }];
}

function sharingWarning(service: Service): string[] {
  const template = service.template!;
  const volume = template.mounts.find(({ type, readOnly }) => type === "volume" && !readOnly);
  const [folder] = template.onePerNode ? [] : writtenFolders(template);
  const data = folder !== undefined ? `folder ${folder}` : volume && `volume ${volume.source}`;
  const count = replicaCount(service);
  if (count < 2 || data === undefined) return [];
  return [
    `the ${count} replicas of ${service.name} run on one node and write to the same ${data}, ` +
    "which corrupts the data of a database; give such a service 1 replica",
  ];
}

/** Warns of services that stay on their node, while one with the same folder names another. */
function partingWarnings(
  { name, template }: Service,
  { services, uses }: { services: readonly Service[]; uses: readonly FolderUse[] },
): string[] {
  const named = namedNode(template!);
  if (named === undefined) return [];
  return services.flatMap((other) => {
    const folder = commonFolder(pinnedFolders(other.template!), pinnedFolders(template!));
    const homes = uses.filter(({ service }) => service === other.name);
    const isApart = homes.length > 0 &&
      !homes.some(({ nodeId, nodeName }) => [nodeId, nodeName].includes(named));
    if (folder === undefined || !isApart || namedNode(other.template!) !== undefined) return [];
    return `${other.name} stays on ${
      homes[0].nodeName
    }, so its ${folder} is not that of ${name}; give both the same node`;
  });
}
