/**
 * `hypercore node remove`, which retires a healthy node. The retiring node does the work (node_removal.ts):
 * it lists its workloads and data, and core/ decides whether all of them can move elsewhere. Another member
 * then ends the node's membership (successor.ts).
 */

import { RemovalService, SuccessorService } from "../../../proto/gen/hypercore/v1/removal_pb.ts";
import { clientApi, peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { RemovalContext } from "./context.ts";
import { clusterRemovals, localRemovals } from "./removal_service.ts";
import { Successor } from "./successor.ts";

/** Opens the services that remove the local node or another node. */
export function openRemoval(context: RemovalContext): Feature {
  const successor = new Successor(context);
  const recorded = { fields: ["node"], isSession: true } as const;
  return {
    clientApis: [clientApi(RemovalService, {
      methods: clusterRemovals(context, successor),
      access: { planRemoval: { role: "admin" }, removeNode: { role: "admin", recorded } },
    })],
    peerApis: [
      peerApi(RemovalService, { methods: localRemovals(context), recorded: { removeNode: recorded } }),
      peerApi(SuccessorService, {
        methods: successor.service(),
        recorded: {
          moveBackups: { fields: ["volumeId"] },
          keepImage: { fields: ["imageRef"] },
          endMembership: { fields: [], isSession: true },
        },
      }),
    ],
    [Symbol.asyncDispose]: () => successor[Symbol.asyncDispose](),
  };
}
