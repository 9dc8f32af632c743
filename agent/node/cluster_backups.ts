import { BackupCustody } from "../backups/backup_custody.ts";
import { Backups } from "../backups/backups.ts";
import { LostVolumes } from "../backups/lost_volumes.ts";
import { RepositoryNodes } from "../backups/repository_nodes.ts";
import { Restorer } from "../backups/restorer.ts";
import { VolumeRepositories } from "../backups/volume_repositories.ts";
import type { SharedParts } from "./cluster_parts.ts";

/** Components that back up this node's volumes and restore volumes from backups. */
export interface NodeBackups {
  repositoryNodes: RepositoryNodes;
  repositories: VolumeRepositories;
  backups: Backups;
  custody: BackupCustody;
  restorer: Restorer;
  lostVolumes: LostVolumes;
}

/** Creates the components for backups and restores. */
export function nodeBackups(parts: SharedParts): NodeBackups {
  const repositoryNodes = new RepositoryNodes(parts);
  const custody = new BackupCustody({ ...parts, repositoryNodes });
  const repositories = new VolumeRepositories({ ...parts, repositoryNodes, nowMs: Date.now });
  const restorer = new Restorer({ ...parts, repositories, repositoryNodes });
  const lostVolumes = new LostVolumes({ ...parts, restorer, restores: parts.volumes.restores });
  const backups = new Backups({ ...parts, repositories, nowMs: Date.now });
  return { repositoryNodes, repositories, backups, custody, restorer, lostVolumes };
}
