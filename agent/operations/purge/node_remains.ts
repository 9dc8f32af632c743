/** Deletes what a purge finds in no record: each node's copies of builds, and its logs and files of removed workloads. */

import { type DeleteRemainsRequest, NodePurgeService } from "../../../proto/gen/hypercore/v1/inventory_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { ownersOfWorkload } from "../../apps/inventory/namesakes.ts";
import { adviseNodeLost } from "../../spec/advice.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import type { Images } from "../../storage/images/images.ts";
import { repositoryIn } from "../../storage/images/built_images.ts";

export interface NodeRemainsOptions {
  nodeId: string;
  core: Pick<ClusterCore, "nodes" | "isMember">;
  network: Pick<PeerNetwork, "client">;
  apps: { store: Pick<AppStore, "names" | "releases"> };
  engine: Pick<ContainerEngine, "removeLogs" | "removeKeptDisks">;
  images: Pick<Images, "list" | "remove">;
}

type Remains = Omit<DeleteRemainsRequest, "$typeName">;

/** Deletes the remains on all nodes that {@linkcode absentNodes} does not name. Returns a sentence for each failure. */
export async function deleteRemains(
  remains: Remains,
  options: NodeRemainsOptions & { signal: AbortSignal },
): Promise<string[]> {
  const { nodeId, core, network, signal } = options;
  const nodes = core.nodes().filter(({ id, kind, life }) =>
    id === nodeId || kind === "hypercore" && life === "live"
  );
  const results = await Promise.allSettled(
    nodes.map(({ id }) =>
      id === nodeId
        ? deleteLocalRemains(remains, options)
        : network.client(NodePurgeService, id).deleteRemains(remains, { signal })
    ),
  );
  signal.throwIfAborted();
  return results.flatMap((result, at) =>
    result.status === "fulfilled"
      ? []
      : `Node ${nodes[at].name} still has ${remains.logs ? "logs or builds" : "builds"}. ${
        reasonOf(result.reason)
      }`
  );
}

/** Returns a sentence for each member that cannot delete its remains now. `what` names the remains. */
export function absentNodes(core: NodeRemainsOptions["core"], what: string): string[] {
  const down = core.nodes().filter(({ id, kind, life }) =>
    kind === "hypercore" && life !== "live" && core.isMember(id)
  );
  return down.map(({ name }) =>
    `Node ${name} is down, and may have ${what}. Start it. If it is gone for good, ${adviseNodeLost(name)}.`
  );
}

/** Deletes the remains on this node. */
export async function deleteLocalRemains(
  { scope, keptRepositories, logs }: Remains,
  { apps, engine, images }: NodeRemainsOptions,
): Promise<void> {
  if (logs) {
    const isOfScope = ({ name }: { name: string }) =>
      ownersOfWorkload(name, apps.store).every((owner) => scopeCovers(scope, owner));
    await Promise.all([engine.removeLogs(isOfScope), engine.removeKeptDisks(isOfScope)]);
  }
  for (const { name } of await images.list()) {
    const repository = repositoryIn(scope, name);
    if (repository === undefined || keptRepositories.includes(repository)) continue;
    await images.remove(name).catch((error) => {
      if (!(error instanceof RuntimeError) || error.code !== "not-found") throw error;
    });
  }
}
