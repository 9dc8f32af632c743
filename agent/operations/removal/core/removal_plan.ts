/**
 * Plans the removal of a node: what must be moved off the node, where it can go, and what blocks the removal.
 *
 * @module
 */
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { ownerByName } from "../../../../runtime/volumes/names.ts";
import { brokenConstraint, parseConstraints } from "../../../cluster/state/constraints.ts";
import { TAG } from "../../../cluster/core/tags.ts";
import { ReplicaLimits } from "../../../scheduling/placement/core/replica_limits.ts";
import { howToLeave } from "../../../spec/directories.ts";
import { groupsOf } from "../../../spec/service_groups.ts";
import { PAUSED_STAY } from "../../../spec/state_reasons.ts";
import {
  copiesOf,
  hasImage,
  isInSyncOn,
  isMirrored,
  loweredWarning,
  minCopiesOf,
} from "../../../storage/volumes/core/mirroring.ts";
import { chosenCopiesOf } from "../../../storage/volumes/core/spare.ts";
import { type Blocker, limitBlocker, noCapacity, nodeCheck } from "../../check/core/forecast.ts";
import {
  type NodeInfo,
  resourcesOf,
  type Snapshot,
  someOf,
  type WorkloadInfo,
} from "../../check/core/snapshot.ts";
import { adviseEndOfHome, adviseNodeLost, checkoutCommand } from "../../../spec/advice.ts";
import { HOW_TO_UNTIE, tieText } from "../../../spec/home/home_text.ts";

/** Smallest number of nodes at which a cluster still has a majority after one failure. */
const FAILOVER_NODES = 3;

/** A workload on the node that is being removed, or a service or schedule that may need that node later. */
export interface User extends Pick<WorkloadInfo, "name" | "request" | "judge"> {
  /** Whether there is a running or sleeping workload to move. */
  isActive: boolean;
  /**
   * Names of the volumes on this node that the workload uses, or that workloads which must move together with
   * it use.
   */
  volumes: readonly string[];
  /** A host directory that the workload mounts on this node, and that ties the workload to the node. */
  folder?: string;
  /**
   * Name of a stopped replica that shares volumes with this workload, so that both can only move together.
   * The workload cannot move while that replica is stopped.
   */
  stoppedMember?: string;
}

/** The workloads and data on a node that is to be removed. */
export interface NodeContents {
  nodeId: string;
  users: readonly User[];
  /** The workloads that are not moved, each with the reason. */
  staying: readonly { name: string; kind: keyof typeof ENDINGS | "suspended" | "paused" }[];
  /** The volumes for which the node has the primary copy. */
  volumes: readonly { name: string; isMissing: boolean }[];
  /**
   * The applications for which this is the home node, the node on which they normally run. Absent if there
   * are none.
   */
  homes?: readonly {
    application: string;
    folders: readonly { path: string }[];
    project?: { folder: string };
  }[];
  /** The volumes whose backups the node stores. */
  backups: readonly { id: string; name: string }[];
  /** The node's images that no registry has. */
  images: readonly { imageRef: string; digest: string }[];
  /** Why other nodes cannot store copies of mirrored volumes, by node id. */
  copyRefusals: ReadonlyMap<string, string>;
}

/** What a node's removal would change, and what blocks it; see the protobuf message `RemovalPlan`. */
export interface RemovalPlan {
  changes: string[];
  obstacles: string[];
  /**
   * The volumes that must be moved separately, because no active workload takes them along. Each entry has
   * the node that will get them.
   */
  transfers: { names: string[]; to: NodeInfo }[];
}

const ENDINGS = {
  job: "is a job, and the removal waits until it has finished",
  expiring: "has a time to live and no volume, and the removal waits until it has expired or is removed",
  global: "stops without a replacement, because its service runs one replica on each node",
  stopped: `stays stopped, and gets a new container at "hypercore start"`,
  ended: "has exited, and is deleted with its log",
};

/** Plans the removal of a live node. */
export function planRemoval(snapshot: Snapshot, own: NodeContents): RemovalPlan {
  const self = snapshot.nodes.get(own.nodeId)!;
  const others = remainingNodes(snapshot, own.nodeId);
  const plan: RemovalPlan = { changes: [], obstacles: memberBlockers(snapshot, self), transfers: [] };
  if (plan.obstacles.length > 0) return plan;
  const scene = { snapshot, own, self, others };
  for (const { application, folders, project } of own.homes ?? []) {
    plan.obstacles.push(
      `${application} has managed directories on this node (${
        someOf(folders.map(({ path }) => path))
      }); to make another node the application's home node, run ` +
        `${checkoutCommand(application, project)} there; or, ${adviseEndOfHome(self.name)}`,
    );
  }
  placeUsers(plan, scene);
  for (const { name, kind } of own.staying) {
    if (kind === "suspended") {
      plan.obstacles.push(`${name} is stopped, and belongs to no application; start or remove it`);
    } else if (kind === "paused") plan.obstacles.push(`${name} stays, because ${PAUSED_STAY}`);
    else plan.changes.push(`${name} ${ENDINGS[kind]}`);
  }
  planData(plan, scene);
  if (others.length === FAILOVER_NODES - 1) planTwoNodes(plan, snapshot);
  plan.changes.push(
    `node ${self.name} (${self.id}) leaves the cluster for good, and no longer serves requests at its address`,
  );
  return plan;
}

/** Returns the live nodes other than `nodeId`. */
export function remainingNodes({ nodes }: Snapshot, nodeId: string): NodeInfo[] {
  return [...nodes.values()].filter(({ id, life }) => id !== nodeId && life === "live");
}

/** Returns advice on what to do about an unreachable node. */
export function ifUnreachable(name: string): string {
  return `bring it back, or if it is gone for good, ${adviseNodeLost(name)}`;
}

interface PlanContext {
  snapshot: Snapshot;
  own: NodeContents;
  self: NodeInfo;
  others: readonly NodeInfo[];
}

/**
 * Returns the problems of other members that keep this node from being removed. All other members must be
 * reachable, for two reasons. Only a volume's primary can replace this node's copy of the volume and its
 * vote. And with members down, the removal could cost the cluster its majority.
 */
function memberBlockers(snapshot: Snapshot, self: NodeInfo): string[] {
  const blockers = [...snapshot.nodes.values()].filter((node) => node !== self).flatMap(
    ({ id, name, life, tags }) => {
      if (life === "live") {
        return tags[TAG.removing]
          ? `node ${name} is being removed; wait until that removal has finished`
          : [];
      }
      if (life !== "revoked") return `node ${name} is unreachable; ${ifUnreachable(name)}`;
      const holds = snapshot.volumes.some(({ register }) => register.holder === id);
      return holds ? `the revoked node ${name} still has volumes; ${adviseNodeLost(name)}` : [];
    },
  );
  if (blockers.length > 0 || remainingNodes(snapshot, self.id).length > 0) return blockers;
  return [`${self.name} is the only node; add another one, or run "hypercore uninstall" on it`];
}

/**
 * Plans a new node for each group of workloads and volumes on the node that is being removed. For active
 * workloads this is only a forecast, because each move chooses its own target.
 */
function placeUsers(plan: RemovalPlan, scene: PlanContext): void {
  const { snapshot, own, self, others } = scene;
  const free = new Map(others.map((node) => [node, { ...node.free }]));
  const limits = new ReplicaLimits(snapshot.workloads);
  const owners = snapshot.volumes.map(({ register }) => ({
    owner: ownerByName(register.name),
    nodeId: register.holder,
  }));
  for (const { members, volumes } of groupsOn(own, self)) {
    const subject = members.length > 0
      ? someOf(members.map(({ name }) => name))
      : `volume ${someOf(volumes)}`;
    const active = members.filter(({ isActive }) => isActive);
    const needed = resourcesOf(active);
    const requests = active.map(({ request }) => request);
    const mirrored = snapshot.volumes.map(({ register }) => register)
      .filter((register) => hasImage(register) && volumes.includes(register.name));
    const checks = members.map((user) => nodeCheck({ ...user, volumes: [] }));
    const refusalOf = (node: NodeInfo): Blocker | undefined => {
      const lacking = mirrored.every((each) => isInSyncOn(each, node.id))
        ? undefined
        : own.copyRefusals.get(node.id);
      const why = lacking ?? (node.isCordoned ? "it is cordoned" : undefined);
      const { milliCpus, memoryMib } = free.get(node)!;
      const broken = checks.map((check) => check(node)).find(Boolean) ??
        limitBlocker(node, limits.refusal(requests, node.id));
      if (broken !== undefined) return broken;
      if (why !== undefined) {
        return { reason: `no other node can store its data (${node.name}: ${why})`, remedy: "add a node" };
      }
      if (active.length > 0 && (milliCpus < needed.milliCpus || memoryMib < needed.memoryMib)) {
        return noCapacity(needed);
      }
    };
    const copiesOn = ({ id }: NodeInfo) => mirrored.filter((each) => isInSyncOn(each, id)).length;
    // Prefer nodes without other volumes of the same application, because replicas that each have their own
    // data should stay on different nodes.
    const siblingsOn = ({ id }: NodeInfo) =>
      owners.filter(({ owner, nodeId }) =>
        nodeId === id && volumes.some((name) => ownerByName(name) === owner)
      ).length;
    const ranked = others.toSorted((a, b) =>
      (active.length > 0 ? 0 : copiesOn(b) - copiesOn(a) || siblingsOn(a) - siblingsOn(b)) ||
      free.get(b)!.memoryMib - free.get(a)!.memoryMib
    );
    const tie = members.map((user) => tieOf(user, self)).find(Boolean);
    const to = tie ? undefined : ranked.find((node) => refusalOf(node) === undefined);
    if (to === undefined) {
      const { reason, remedy } = tie ?? refusalOf(ranked[0])!;
      plan.obstacles.push(`${subject} cannot move to another node: ${reason}; ${remedy}`);
    } else if (active.length > 0) {
      limits.add(requests, to.id);
      free.get(to)!.milliCpus -= needed.milliCpus;
      free.get(to)!.memoryMib -= needed.memoryMib;
      for (const { name } of active) {
        plan.changes.push(
          `${name} moves to another node${volumes.length > 0 ? ` with volume ${someOf(volumes)}` : ""}`,
        );
      }
    } else if (volumes.length > 0) {
      plan.transfers.push({ names: volumes, to });
      for (const name of volumes) {
        owners.push({ owner: ownerByName(name), nodeId: to.id });
        plan.changes.push(`volume ${name}, which no running workload uses, moves to another node`);
      }
    }
  }
}

/**
 * Returns the groups of workloads and volumes that must move to one node together, largest first. All volumes
 * that no known workload mounts form one group, because a workload that is not deployed now may need them
 * together.
 */
function groupsOn(
  { users, volumes }: NodeContents,
  self: NodeInfo,
): { members: User[]; volumes: string[] }[] {
  const unused = volumes.map(({ name }) => name).filter((name) =>
    !users.some((user) => user.volumes.includes(name))
  );
  const mayRunHere = ({ request: { node, constraints } }: User) =>
    ["", self.id, self.name].includes(node) &&
    brokenConstraint(parseConstraints(constraints), self) === undefined;
  const single = users.filter((user) => user.volumes.length === 0 && (user.isActive || mayRunHere(user)));
  return [
    ...groupsOf(users, (user) => user.volumes),
    ...single.map((user) => ({ members: [user], volumes: [] })),
    ...unused.length > 0 ? [{ members: [], volumes: unused }] : [],
  ].sort((a, b) => resourcesOf(b.members).memoryMib - resourcesOf(a.members).memoryMib);
}

function tieOf(
  { name, stoppedMember, folder, request, isActive }: User,
  self: NodeInfo,
): Blocker | undefined {
  if (folder !== undefined) {
    return { reason: `its data is in the bind mount ${folder} on ${self.name}`, remedy: howToLeave(request) };
  }
  if (request.homeTie !== undefined) return { reason: tieText(request.homeTie), remedy: HOW_TO_UNTIE };
  if (stoppedMember !== undefined) {
    return {
      reason: `${stoppedMember}, another member of its stateful set, is stopped`,
      remedy:
        `start ${stoppedMember}, or run "${commandLine`hypercore move ${name}`}" if both may be down at once`,
    };
  }
  // A workload that is pinned to this node with `--node` and is not running, such as a scheduled job, blocks
  // the node's removal. Only running workloads are moved and get a new node, so this one could never run
  // again.
  if (!isActive && [self.id, self.name].includes(request.node)) {
    return { reason: `it may run only on ${self.name}`, remedy: "create it again for another node" };
  }
}

function planData({ changes, obstacles }: RemovalPlan, { snapshot, own, self, others }: PlanContext): void {
  for (const { name } of own.volumes.filter(({ isMissing }) => isMissing)) {
    obstacles.push(
      `the data of volume ${name} is missing; "${commandLine`hypercore volume remove --lost ${name}`}" discards that data`,
    );
  }
  for (const { register, register: { name } } of snapshot.volumes) {
    const hasCopy = (id: string) => copiesOf(register).some(({ nodeId }) => nodeId === id);
    if (!hasCopy(self.id) || !isMirrored(register)) continue;
    const { wanted } = register.mirroring!;
    const chosen = chosenCopiesOf(register.mirroring);
    const unable = others.filter(({ id }) => !hasCopy(id) && own.copyRefusals.has(id));
    const able = others.length - unable.length;
    const why = unable.length > 0 ? ` (${unable[0].name}: ${own.copyRefusals.get(unable[0].id)})` : "";
    if (able >= wanted) changes.push(`the copy of volume ${name} is replaced by a new copy on another node`);
    else if (able >= chosen) {
      changes.push(
        `volume ${name} loses its spare copy, because only ${able} of the other nodes can store one${why}`,
      );
      if (minCopiesOf(register) > 1) changes.push(loweredWarning(register, 1));
    } else {
      obstacles.push(
        `volume ${name} needs ${chosen} copies, but only ${able} of the other nodes can store one${why}; ` +
          `add a node, or delete a copy with "${commandLine`hypercore volume set ${name} --copies N`}"`,
      );
    }
  }
  const existing = snapshot.volumes.filter(({ places }) => places.length > 0).map(({ register }) =>
    register.name
  );
  for (const name of others.length === 1 ? existing : []) {
    obstacles.push(
      `the backups of volume ${name} must be stored on a second node, but only one node would remain; add a node, or delete them with "${commandLine`hypercore volume remove --backups ${name}`}"`,
    );
  }
  for (const { name } of own.backups) changes.push(`the backups of volume ${name} move to another node`);
  const isRunnable = others.some(({ tags }) => tags[TAG.arch] === self.tags[TAG.arch]);
  for (const name of new Set(own.images.map(({ imageRef }) => imageRef))) {
    if (isRunnable) changes.push(`image ${name} is kept on another node`);
    else {
      obstacles.push(
        `no other node has the CPU architecture of image ${name}; add such a node, or delete the image with "${commandLine`hypercore image remove ${name}`}" on ${self.name}`,
      );
    }
  }
}

function planTwoNodes({ changes, obstacles }: RemovalPlan, { volumes }: Snapshot): void {
  const names = volumes.filter(({ register }) => isMirrored(register)).map(({ register }) => register.name);
  if (names.length === 0) {
    changes.push(
      "only two nodes remain: if one of them fails, there is NO failover, because the other is not a majority",
    );
  } else {
    obstacles.push(
      `volume ${someOf(names)} could no longer fail over, which needs three nodes; add a node first, ` +
        `or delete the mirrors with "hypercore volume set NAME --copies 1"`,
    );
  }
}
