/**
 * The probes with which `hypercore check` tests the workloads' network (docs/explanations/network.md).
 * survey.ts coordinates the probes from the node that received the command. own_network.ts does each node's
 * part: it opens probe targets (probe_targets.ts), sends probes (node_probes.ts), and reads the firewall.
 * ../check/core/network_findings.ts turns the results into findings.
 */

import { ConnectivityPeerService } from "../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { PortProber } from "../../../runtime/network/probe/port_prober.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { OwnNetwork, type OwnNetworkOptions } from "./own_network.ts";
import { OPEN_MS, Survey } from "./survey.ts";

/** Opens the service with which nodes probe each other's networks. */
export function openConnectivity(
  options: Omit<OwnNetworkOptions, "prober"> & { network: PeerNetwork },
): Feature & { survey: Survey; prober: PortProber } {
  const prober = new PortProber();
  const own = new OwnNetwork({ ...options, prober });
  return {
    prober,
    survey: new Survey({ ...options, own }),
    peerApis: [peerApi(ConnectivityPeerService, {
      methods: {
        async *openTargets(_request, { signal }) {
          const open = await own.open();
          // Close the listeners that were opened for the probes with a timer, and not in a `finally` block.
          // If the caller disconnects, this generator is never resumed, so such a block would not run.
          const closed = sleep(OPEN_MS, signal).catch(() => {}).then(() => open[Symbol.asyncDispose]());
          yield open.targets;
          await closed;
        },
        sendProbes: async ({ targets }, { signal }) => ({ results: await own.send(targets, signal) }),
        readFirewall: async (request) => ({ blocks: await own.blocks(request) }),
      },
    })],
    [Symbol.asyncDispose]: () => own[Symbol.asyncDispose](),
  };
}
