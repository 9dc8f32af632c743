/**
 * Keeps a port closed to public addresses on all nodes if the firewall of its service's node closes it
 * (docs/explanations/network.md). firewalls.ts reads the firewalls, recorder.ts stores the results in records.ts
 * by the rules of decision.ts, watch.ts notices later closures, and this module tells the node's published ports what to close.
 */

import { Closure, PortAccessService } from "../../../../proto/gen/hypercore/v1/port_access_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { repeat } from "../../../../runtime/lib/repeat.ts";
import { SharedRuns } from "../../../../runtime/lib/shared_runs.ts";
import type { Records } from "../../../cluster/records/records.ts";
import type { ClusterCore } from "../../../cluster/core/cluster_core.ts";
import { peerApi } from "../../../rpc/access.ts";
import type { Feature } from "../../../rpc/mod.ts";
import { overlap, parseHostPorts, tcpPort } from "../../../spec/ports.ts";
import { HTTPS_PORT, PLAIN_HTTP_PORT } from "../../../proxy/limits.ts";
import type { ClosedHostPorts } from "../closures.ts";
import { closureOf, mustClose } from "./decision.ts";
import { Firewalls, type FirewallsOptions } from "./firewalls.ts";
import { PortAccessRecorder } from "./recorder.ts";
import { PORT_ACCESS_PREFIX, PortAccessRecords } from "./records.ts";
import { ClosureWatch, type ClosureWatchOptions } from "./watch.ts";

/** How often a node reads its firewall while that matters, in milliseconds. */
export const FIREWALL_POLL_MS = 15_000;
const CONFIRM_MS = 5_000;

export interface PortAccessOptions
  extends FirewallsOptions, Pick<ClosureWatchOptions, "dataDir" | "localPorts"> {
  records: Records;
  core: ClusterCore;
  /** Applies the node's routes and published ports again. */
  syncRoutes: () => Promise<unknown>;
}

export interface PortAccessFeature extends Feature {
  recorder: PortAccessRecorder;
  /** Returns what this node must close at present. */
  closures(): ClosedHostPorts[];
  /**
   * Returns the TCP ports that are meant for the internet, and that no firewall is known to close: the web ports,
   * and those declared public. Any other port may be closed by a provider's firewall, which no agent sees.
   */
  publicPorts(): Promise<number[]>;
}

export function openPortAccess(options: PortAccessOptions): PortAccessFeature {
  const { nodeId, core, log } = options;
  const records = new PortAccessRecords(options.records);
  const firewalls = new Firewalls(options);
  const recorder = new PortAccessRecorder({ nodeId, records, firewalls, core, nowMs: Date.now });
  const watch = new ClosureWatch({ ...options, records, firewalls, recorder, confirmMs: CONFIRM_MS });
  firewalls.onRead = (ports, closures) => watch.note(ports, closures);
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
    async publicPorts() {
      const declared = records.list().filter(({ isPublic }) => isPublic)
        .map(({ hostPorts }) => parseHostPorts(hostPorts))
        .filter(({ protocol, count, hostAddress }) => protocol === "tcp" && count === 1 && !hostAddress);
      const shut = closed.filter((access) => closureOf(access) === Closure.ALL);
      const ports = [tcpPort(PLAIN_HTTP_PORT), tcpPort(HTTPS_PORT), ...declared]
        .filter((port) => !shut.some(({ hostPorts }) => overlap(parseHostPorts(hostPorts), port)))
        .map((port) => ({ ...port, containerPort: port.hostPort }));
      const closures = await firewalls.own(ports);
      return ports.filter((_, index) => closures[index] !== Closure.ALL).map(({ hostPort }) => hostPort);
    },
    async start() {
      await recorder.recordUpgrade().catch(warn);
      isStarted = true;
      await recorder.completeUnread().catch(warn);
      const looks = repeat(({ signal }) => watch.look(signal), { everyMs: FIREWALL_POLL_MS, onError: warn });
      stack.defer(() => looks.stop());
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
