/**
 * Decides what `remove --purge` deletes and what it leaves, without I/O.
 *
 * @module
 */
import { isPurgeable } from "../../../../agent/apps/inventory/purgeable.ts";
import type {
  Inventory,
  InventoryNode,
  InventoryVolume,
} from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import type { LocalData } from "./local_data.ts";

/** What one `remove --purge` deletes and what it leaves. All texts are whole sentences. */
export interface PurgePlan {
  /** The volumes to delete, together with their backups. */
  volumes: InventoryVolume[];
  secrets: string[];
  /** The data that the purge deletes on this machine. Absent unless the user is root. */
  local?: LocalData;
  /**
   * Messages about the resources that the purge never deletes, because they do not belong to this application
   * alone.
   */
  kept: string[];
  /**
   * Messages about what belongs to the application but cannot be deleted now, each saying how to delete it.
   */
  postponed: string[];
  /**
   * Whether this purge leaves nothing for a later purge on the node that the command is connected to. That
   * requires deleting the old directories from before a conversion to volumes, and all leftovers in Docker.
   */
  clearsNode: boolean;
}

/** The inputs for planning a purge. */
export interface PurgeFacts {
  inventory: Inventory;
  /** The application's data on this machine. Absent unless root runs the command on the connected node. */
  local?: LocalData;
  /** The application that last mounted each volume, by the volume's id. Version 0.4.0 left no other record of who uses a volume. */
  lastUsers?: ReadonlyMap<string, string>;
}

/** Returns what a purge of an application deletes and what it leaves. */
export function planPurge(
  application: string,
  { inventory, local, lastUsers }: PurgeFacts,
): PurgePlan {
  const planner = new Planner(application, { inventory, local, lastUsers });
  for (const volume of inventory.volumes) planner.addVolume(withDockerUsers(volume, { inventory, local }));
  planner.addSecrets();
  planner.addOtherNodes();
  if (local !== undefined) planner.addLocalData(local);
  for (const { node, path } of inventory.plainDirectories) {
    planner.plan.kept.push(`${path} on ${node} stays, because it is not a managed directory.`);
  }
  return planner.plan;
}

/**
 * Adds the Docker containers that mount a volume's managed directory to the volume's users. Only root on the
 * node can see those containers.
 */
function withDockerUsers(
  volume: InventoryVolume,
  { inventory, local }: { inventory: Inventory; local?: LocalData },
): InventoryVolume {
  const isHere = inventory.managedDirectories.some((each) =>
    each.volume === volume.name && each.node!.id === inventory.calledNode!.id && !each.isOnFormerHome
  );
  const mount = isHere ? local?.mounts.find((each) => each.volume === volume.name) : undefined;
  const users = (mount?.containers ?? []).map((name) => `Docker's container ${name}`);
  return { ...volume, otherUsers: [...volume.otherUsers, ...users] };
}

class Planner {
  readonly plan: PurgePlan = { volumes: [], secrets: [], kept: [], postponed: [], clearsNode: false };
  readonly #application: string;
  readonly #inventory: Inventory;
  readonly #lastUsers: PurgeFacts["lastUsers"];
  readonly #isRoot: boolean;
  readonly #command: string;

  constructor(application: string, { inventory, local, lastUsers }: PurgeFacts) {
    this.#application = application;
    this.#lastUsers = lastUsers;
    this.#inventory = inventory;
    this.#isRoot = local !== undefined;
    this.#command = `"${commandLine`hypercore remove --purge ${application}`}"`;
  }

  addVolume(volume: InventoryVolume): void {
    const { volumes, kept, postponed } = this.plan;
    const { name, node, isOwned, otherUsers, mirrorNodes, backupNodes } = volume;
    const mount = this.#inventory.managedDirectories.find((each) =>
      each.volume === name && !each.isOnFormerHome
    );
    const directory = node && mount;
    const subject = directory ? `The managed directory ${directory.path}` : `The volume ${name}`;
    const lastUser = this.#lastUsers?.get(volume.id) ?? this.#application;
    // Whether a different application last mounted the volume without being listed as its user. That can
    // happen because the cluster lists only the users of managed directories, and the applications that
    // declare a volume as external.
    const hasUnrecordedUser = !directory && ![this.#application, ...volume.externalIn].includes(lastUser);
    if (!isPurgeable(volume)) {
      const reason = isOwned
        ? `it is used by ${otherUsers.join(" and ")}`
        : "it is external, or has another owner";
      if (node !== undefined) kept.push(`${subject} stays, because ${reason}.`);
      else if (isOwned) kept.push(`The backups of the deleted volume ${name} stay, because ${reason}.`);
    } else if (hasUnrecordedUser) {
      postponed.push(
        `${subject} stays, because the application "${lastUser}" was the last to use it. If "${lastUser}" no longer needs the data, ` +
          `delete it with "${commandLine`hypercore volume remove ${name}`}", and run ${this.#command} again.`,
      );
    } else if (directory && !this.#isRootOn(directory.node!.name)) {
      postponed.push(`${subject} stays on ${directory.node!.name}. ${this.#asRoot(directory.node!)}`);
    } else if (node?.isReachable === false) {
      postponed.push(`${subject} stays on ${node.name}. ${this.#whenBack(node)}`);
    } else {
      if (node !== undefined || backupNodes.every(({ isReachable }) => isReachable)) volumes.push(volume);
      for (const down of mirrorNodes.filter(({ isReachable }) => !isReachable)) {
        postponed.push(`A copy of the volume ${name} stays on ${down.name}. ${this.#whenBack(down)}`);
      }
      const down = backupNodes.find(({ isReachable }) => !isReachable);
      if (down) {
        postponed.push(`The backups of the volume ${name} stay on ${down.name}. ${this.#whenBack(down)}`);
      }
    }
  }

  addSecrets(): void {
    const { secrets, kept } = this.plan;
    const unrecorded = this.#inventory.unrecordedApplications.join(", ");
    for (const { name, otherUsers } of this.#inventory.secrets) {
      if (otherUsers.length > 0) {
        kept.push(`The secret ${name} stays, because it is used by ${otherUsers.join(" and ")}.`);
      } else if (unrecorded !== "") {
        kept.push(
          `The secret ${name} stays, because version 0.4.0 did not record which secrets these applications used before it took them down: ` +
            `${unrecorded}. If none of them needs the secret, delete it with "${commandLine`hypercore secret remove ${name}`}".`,
        );
      } else {
        secrets.push(name);
      }
    }
  }

  /**
   * Adds notes to the purge plan about data that stays on other nodes, because deleting it requires root on
   * those nodes.
   */
  addOtherNodes(): void {
    const { managedDirectories, convertedPaths, docker } = this.#inventory;
    const { kept, postponed } = this.plan;
    for (const { node, path, oldDirectory, isOnFormerHome } of managedDirectories) {
      if (this.#isRootOn(node!.name)) continue;
      if (isOnFormerHome) {
        postponed.push(`${path} stays blocked on the former home node ${node!.name}. ${this.#asRoot(node!)}`);
      }
      if (oldDirectory !== "") {
        postponed.push(`The old directory ${oldDirectory} stays on ${node!.name}. ${this.#asRoot(node!)}`);
      }
    }
    for (const { node, path } of convertedPaths.filter(({ node }) => !this.#isRootOn(node))) {
      if (managedDirectories.some((each) => each.node!.name === node && each.path === path)) continue;
      kept.push(
        `${node} may still have the old directory of ${path}. To delete it, run ${this.#command} as root on ${node}.`,
      );
    }
    if (docker !== undefined && !docker.isMigratedBack && !this.#isRootOn(docker.node!.name)) {
      postponed.push(
        `What the migration has left in Docker stays on ${docker.node!.name}. ${this.#asRoot(docker.node!)}`,
      );
    }
  }

  addLocalData(local: LocalData): void {
    const { volumes, managedDirectories, calledNode, docker } = this.#inventory;
    const { kept, postponed } = this.plan;
    const staying = volumes.filter(({ id, node }) =>
      node && !this.plan.volumes.some((each) => each.id === id)
    );
    this.plan.clearsNode = true;
    const isFormerHomeNode = managedDirectories.some(({ node, isOnFormerHome }) =>
      isOnFormerHome && node!.id === calledNode!.id
    );
    const mounts = local.mounts.filter(({ volume }) =>
      isFormerHomeNode || staying.every(({ name }) => name !== volume)
    );
    for (const { path } of mounts.filter(({ isMountPoint }) => isMountPoint)) {
      kept.push(
        `The file system at ${path} stays, with the files that it had before it became a managed directory.`,
      );
    }
    for (const { path } of local.oldDirectories.filter(({ isMounted }) => isMounted)) {
      this.plan.clearsNode = false;
      kept.push(`The old directory ${path} stays, because a container mounts it.`);
    }
    const inDocker = Map.groupBy(local.docker?.kept ?? [], ({ reason }) => reason);
    for (const [reason, objects] of inDocker) {
      kept.push(`Docker keeps ${objects.map(({ what }) => what).join(", ")}: ${reason}.`);
    }
    if (local.docker === undefined && docker?.node?.id === calledNode!.id && !docker.isMigratedBack) {
      this.plan.clearsNode = false;
      if (local.dockerProblem === undefined) {
        kept.push(
          'Anything that the migration has left in Docker stays, because the program "docker" is not in the PATH.',
        );
      } else {
        postponed.push(
          `What the migration has left in Docker stays, because Docker does not respond (${local.dockerProblem}). ` +
            `Start Docker, and run ${this.#command} again.`,
        );
      }
    }
    this.plan.local = {
      ...local,
      mounts,
      oldDirectories: local.oldDirectories.filter(({ isMounted }) => !isMounted),
    };
  }

  #isRootOn(nodeName: string): boolean {
    return this.#isRoot && nodeName === this.#inventory.calledNode!.name;
  }

  #asRoot({ name, isReachable }: InventoryNode): string {
    return `To delete it, run ${this.#command} as root on ${name}${
      isReachable ? "" : " when that node is back"
    }.`;
  }

  #whenBack({ name }: InventoryNode): string {
    return `Node ${name} is down. When it is back, run ${this.#command} again.`;
  }
}
