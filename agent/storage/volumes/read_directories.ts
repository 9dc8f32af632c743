import { posix } from "node:path";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import { isSystemPath } from "../../../runtime/volumes/names.ts";
import { mountRefusal } from "../../../runtime/volumes/node_paths.ts";
import type { Records } from "../../cluster/records/records.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasChosenNode, nodeSetting } from "../../spec/directories.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import { DENIED_PREFIX } from "../../cluster/records/core/record.ts";

const PREFIX = "read-folder/";
/** How often the directories that workloads read are checked again, in milliseconds. */
const POLL_MS = 30_000;

export interface ReadDirectoriesOptions {
  nodeId: string;
  nodeName: string;
  records: Pick<Records, "get" | "list" | "put" | "remove">;
  core: Pick<ClusterCore, "list">;
  manager: Pick<WorkloadManager, "list" | "findSources">;
  apps: { names: ReadonlySet<string> };
  log: Log;
}

/**
 * Keeps a workload off nodes on which a host directory that it mounts read-only is missing or empty.
 *
 * A node that finds files in such a directory stores its name in the record `read-folder/OWNER/HASH`, so that
 * the other nodes know of the files even if it is down. A directory that is empty on all nodes has no record,
 * and does not prevent a failover.
 */
export class ReadDirectories implements AsyncDisposable {
  readonly #options: ReadDirectoriesOptions;
  #loop: Loop | undefined;

  constructor(options: ReadDirectoriesOptions) {
    this.#options = options;
  }

  start(): void {
    const { manager, log } = this.#options;
    const onError = onFailure(log).warn(
      "cannot remove the record of a directory that no workload reads any more",
    );
    this.#loop = repeat(async () => {
      for (const { record } of manager.list()) await this.note(record.request);
      await this.#forgetRemoved();
    }, { everyMs: POLL_MS, onError });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#loop?.stop();
  }

  /**
   * Throws `precondition` if a host directory that the workload mounts read-only had files on another node,
   * and is missing or empty on this one. Does not throw if the user has chosen the workload's node.
   */
  async require(request: VmSpawnRequest): Promise<void> {
    if (hasChosenNode(request)) return;
    for (const { path, hasFiles, seenOn } of await this.#directoriesOf(request)) {
      if (hasFiles || seenOn === undefined || seenOn === this.#options.nodeName) continue;
      const remedy = `copy them here, or accept an empty directory by naming this node with ${
        nodeSetting(request)
      }`;
      throw mountRefusal(path, `this node lacks the files that "${seenOn}" has there; ${remedy}`);
    }
  }

  /**
   * Records which of the host directories that a local workload mounts read-only have files on this node.
   * Never throws.
   */
  async note(request: VmSpawnRequest): Promise<void> {
    const { records, nodeName, log } = this.#options;
    try {
      for (const { key, hasFiles, seenOn } of await this.#directoriesOf(request)) {
        if (hasFiles && seenOn === undefined) await records.put(key, new TextEncoder().encode(nodeName));
        if (!hasFiles && seenOn === nodeName) await records.remove(key);
      }
    } catch (error) {
      log.warn("cannot record the directories that a workload reads", { reason: reasonOf(error) });
    }
  }

  async #forgetRemoved(): Promise<void> {
    const { nodeId, records, core, apps } = this.#options;
    // A lost node cannot delete its records, so all other nodes do.
    const isOwn = (writer: string) => writer === nodeId || records.get(DENIED_PREFIX + writer) !== undefined;
    const own = records.list(PREFIX).filter(({ key, version }) =>
      isOwn(version.writer) && !apps.names.has(key.split("/")[1])
    );
    if (own.length === 0) return;
    const owners = new Set(
      core.list().map(({ workload: { sourceRequest } }) => sourceRequest && ownerOf(sourceRequest)),
    );
    for (const { key } of own) if (!owners.has(key.split("/")[1])) await records.remove(key);
  }

  async #directoriesOf(request: VmSpawnRequest) {
    const { records, manager } = this.#options;
    const paths = request.mounts.filter(({ type, readOnly, home }) =>
      type === "bind" && readOnly && home === ""
    )
      .map(({ source }) => posix.resolve("/", source)).filter((path) => !isSystemPath(path));
    // Skip workloads that run once on every node. Each of their replicas is meant to read the directory of
    // its own node.
    if (paths.length === 0 || request.replica?.isGlobal || request.onePerNode) return [];
    const filled = await manager.findSources(paths, owningApplication(request));
    return paths.map((path) => {
      // Include the placement constraints in the key. Services with different constraints run on different
      // nodes, where the same path may be an unrelated directory.
      const hash = sha256Hex([path, ...request.constraints].join("\n"));
      const key: RecordKey = `${PREFIX}${ownerOf(request)}/${hash.slice(0, 32)}`;
      const value = records.get(key)?.value;
      return { path, key, hasFiles: filled.includes(path), seenOn: value && new TextDecoder().decode(value) };
    });
  }
}

function ownerOf(request: VmSpawnRequest): string {
  return owningApplication(request) ?? (request.job?.pool || request.name || "-");
}
