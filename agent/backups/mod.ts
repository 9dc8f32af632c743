import type { ServiceImpl } from "@connectrpc/connect";
import { type JointOrder, JointService } from "../../proto/gen/hypercore/v1/joint_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { AppVolumes } from "../apps/app_volumes.ts";
import { ReplicaBackups } from "../apps/replica_backups.ts";
import type { RestoreState } from "../backups/in_place_restores.ts";
import type { SharedParts } from "../node/cluster_parts.ts";
import { BackupCustody } from "./backup_custody.ts";
import { Backups } from "./backups.ts";
import { InPlaceRestores } from "./in_place_restores.ts";
import { type Connect, type Party, takePart } from "./joint_run.ts";
import { LostVolumes } from "./lost_volumes.ts";
import { RepositoryNodes } from "./repository_nodes.ts";
import { Restorer } from "./restorer.ts";
import { VolumeRepositories } from "./volume_repositories.ts";

/** Components that back up this node's volumes and restore volumes from backups. */
export interface NodeBackups {
  repositoryNodes: RepositoryNodes;
  repositories: VolumeRepositories;
  backups: Backups;
  custody: BackupCustody;
  restorer: Restorer;
  lostVolumes: LostVolumes;
  inPlace: InPlaceRestores;
  replicaBackups: ReplicaBackups;
  jointService: ServiceImpl<typeof JointService>;
}

/** Creates the components for backups and restores. */
export function nodeBackups(parts: SharedParts): NodeBackups {
  const repositoryNodes = new RepositoryNodes(parts);
  const custody = new BackupCustody({ ...parts, repositoryNodes });
  const repositories = new VolumeRepositories({ ...parts, repositoryNodes, nowMs: Date.now });
  const restorer = new Restorer({ ...parts, repositories, repositoryNodes });
  const lostVolumes = new LostVolumes({ ...parts, restorer, restores: parts.volumes.restores });
  const { nodeId: selfId, network, apps: store } = parts;
  const replicaBackups = new ReplicaBackups({
    ...parts,
    store,
    appVolumes: new AppVolumes({ ...parts, store }),
  });
  const work = ({ order }: JointOrder, party: Party) => {
    if (order.case === "backup") return backups.takePart(order.value, party);
    if (order.case === "restore") return inPlace.takePart(order.value, party);
    throw new RuntimeError("invalid", "Cannot take part: the first order is no task");
  };
  const connect: Connect = (nodeId, { orders, signal }) =>
    nodeId === selfId
      ? takePart(orders, { work, signal })
      : network.client(JointService, nodeId).takePart(orders, { signal });
  const scopesOf = replicaBackups.scopesOf.bind(replicaBackups);
  const backups: Backups = new Backups({ ...parts, repositories, scopesOf, connect, nowMs: Date.now });
  const inPlace: InPlaceRestores = new InPlaceRestores({
    ...parts,
    replacements: parts.volumes.replacements,
    restorer,
    backups,
    connect,
    askState: async (nodeId, { id, signal }) =>
      (await network.client(JointService, nodeId).readRestore({ id }, { signal })).state as RestoreState,
    isRevoked: (nodeId) => parts.enrolled.isDenied(nodeId),
  });
  const jointService: NodeBackups["jointService"] = {
    takePart: (orders, { signal }) => takePart(orders, { work, signal }),
    readRestore: async ({ id }, { signal }) => ({ state: await inPlace.stateOf(id, signal) }),
  };
  return {
    repositoryNodes,
    repositories,
    backups,
    custody,
    restorer,
    lostVolumes,
    inPlace,
    replicaBackups,
    jointService,
  };
}
