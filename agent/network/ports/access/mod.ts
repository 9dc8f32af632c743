/**
 * Keeps a port closed to public addresses on all nodes if the firewall of its service's node closes it
 * (docs/explanations/network.md). firewalls.ts reads the firewalls, recorder.ts stores the results in records.ts
 * by the rules of decision.ts, and this module tells the node's published ports what to close.
 */

import { Closure, PortAccessService } from "../../../../proto/gen/hypercore/v1/port_access_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { SharedRuns } from "../../../../runtime/lib/shared_runs.ts";
import type { Records } from "../../../cluster/records/records.ts";
import type { ClusterCore } from "../../../cluster/core/cluster_core.ts";
import { peerApi } from "../../../rpc/access.ts";
import type { Feature } from "../../../rpc/mod.ts";
import { parseHostPorts } from "../../../spec/ports.ts";
import type { ClosedHostPorts } from "../closures.ts";
import { closureOf, mustClose } from "./decision.ts";
import { Firewalls, type FirewallsOptions } from "./firewalls.ts";
import { PortAccessRecorder } from "./recorder.ts";
import { PORT_ACCESS_PREFIX, PortAccessRecords } from "./records.ts";

export interface PortAccessOptions extends FirewallsOptions {
  records: Records;
  core: ClusterCore;
  /** Applies the node's routes and published ports again. */
  syncRoutes: () => Promise<unknown>;
}

export interface PortAccessFeature extends Feature {
  recorder: PortAccessRecorder;
  /** Returns what this node must close at present. */
  closures(): ClosedHostPorts[];
}

export function openPortAccess(options: PortAccessOptions): PortAccessFeature {
  const { nodeId, core, log } = options;
  const records = new PortAccessRecords(options.records);
  const firewalls = new Firewalls(options);
  const recorder = new PortAccessRecorder({ nodeId, records, firewalls, core, nowMs: Date.now });
  const stack = new AsyncDisposableStack();
  const closedRecords = () => records.list().filter((access) => closureOf(access) !== Closure.NONE);
  let closed = closedRecords();
  const warn = (error: unknown) =>
    log.warn("cannot record or apply which ports are closed to public addresses", {
      reason: reasonOf(error),
    });
  const updates = new SharedRuns(() => Promise.all([options.syncRoutes(), recorder.completeUnread()]));
  let isStarted = false;
  stack.defer(() => updates.settled());
  stack.defer(options.records.listen(PORT_ACCESS_PREFIX, () => {
    closed = closedRecords();
    if (isStarted) updates.run().catch(warn);
  }));
  return {
    recorder,
    closures: () =>
      closed.map((access) => {
        const ports = parseHostPorts(access.hostPorts);
        const group = core.routePlan.group(access.workloadId || `${access.owner}/`);
        const isOwnHttp = ports.protocol === "tcp" && ports.count === 1 &&
          ports.hostAddress === undefined &&
          [...group.services, ...group.routes, ...group.outages]
            .some(({ hostPort, ownsPort }) => ownsPort && hostPort === ports.hostPort);
        const isIpv6Only = closureOf(access) === Closure.IPV6;
        return { ...ports, isOwnHttp, isIpv6Only, isLeftToFirewall: !mustClose(access, nodeId) };
      }),
    async start() {
      await recorder.recordUpgrade().catch(warn);
      isStarted = true;
      await recorder.completeUnread().catch(warn);
    },
    peerApis: [peerApi(PortAccessService, {
      methods: {
        readClosure: async ({ ports }) => ({
          closures: await firewalls.own(
            ports.map(({ hostPorts, containerPort }) => ({ ...parseHostPorts(hostPorts), containerPort })),
          ),
        }),
      },
    })],
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  };
}
