/**
 * What a client does with sandboxes, whatever its protocol and whichever node it calls. cluster_sandboxes.ts finds
 * the node, claims.ts chooses one for a claim, and node_sandboxes.ts checks the client's rights on that node.
 */

import { SandboxService } from "../../../proto/gen/hypercore/v1/sandbox_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import type { DesiredState } from "../../apps/desired_state.ts";
import { checkEntry as checkMounts } from "../../apps/validation/token_mounts.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { checkHostRole } from "../../spec/host/host_privileges.ts";
import type { NodeContext } from "../../subsystem.ts";
import type { Pools } from "../pools/mod.ts";
import { ClusterSandboxes } from "./cluster_sandboxes.ts";
import { NodeSandboxes, type NodeSandboxesOptions } from "./node_sandboxes.ts";

export type { ClaimCall, ClusterSandboxes, OpenSandbox, SandboxCall } from "./cluster_sandboxes.ts";
export type { Details, Listed } from "./details.ts";
export { workloadIdOf } from "./ids.ts";
export { covers } from "./node_sandboxes.ts";

/** The audit log names no sandbox, because its id is a secret, and thousands of them would fill the log. */
const UNNAMED = { fields: [] };

export function openSandboxCalls(
  { nodeId }: NodeContext,
  { engine, cluster, pools, desired }: {
    engine: ContainerEngine;
    cluster: ClusterSubsystem;
    pools: Pools;
    desired: DesiredState;
  },
): Feature & { clusterSandboxes: ClusterSandboxes } {
  const { sandboxes, helpers, records } = pools;
  const checkEntry: NodeSandboxesOptions["checkEntry"] = (request, client) => {
    checkHostRole(request, client);
    checkMounts(request, { store: desired.apps, client });
  };
  const local = new NodeSandboxes({ sandboxes, engine, helpers, checkEntry });
  const readyByNode = (pool: string) => sandboxes.readyByNode(pool);
  const { core, network } = cluster;
  return {
    clusterSandboxes: new ClusterSandboxes({
      nodeId,
      local,
      pools: records,
      readyByNode,
      checkEntry,
      core,
      network,
    }),
    peerApis: [peerApi(SandboxService, {
      methods: local,
      recorded: {
        claim: { fields: ["pool"] },
        delete: UNNAMED,
        pause: UNNAMED,
        resume: UNNAMED,
        setLife: UNNAMED,
        step: UNNAMED,
      },
    })],
  };
}
