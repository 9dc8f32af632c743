/**
 * Checks that the host ports which Docker must publish are available, before projects are migrated back to
 * Docker. The functions throw an Error if a port is not.
 */

import { hasEnded } from "../../../../agent/cluster/core/instances.ts";
import {
  canonicalAddress,
  compete,
  type HostPorts,
  hostPortsOf,
  hostPortsText,
  isAnyAddress,
  overlap,
  tcpPort,
} from "../../../../agent/spec/ports.ts";
import { owningApplication } from "../../../../agent/spec/replica_name.ts";
import { httpPortsOf } from "../../../../agent/spec/routing.ts";
import { ClusterService } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { runCommand } from "../../../../runtime/lib/command.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { parseSocket } from "../../../../runtime/network/probe/listening_sockets.ts";
import { PROXY_USER } from "../../../../runtime/lib/processes.ts";
import { formatLines } from "../../../output/mod.ts";
import type { ComposeConfig } from "../../apps/docker_engine/network_block.ts";
import type { ReturningProject } from "./returning_project.ts";

/**
 * How long to wait for the proxy to close the ports of a removed application, and how often to check, in
 * milliseconds.
 */
const [CLOSE_MS, POLL_MS] = [10_000, 200];
/** Timeout for listing this machine's sockets, in milliseconds. */
const LIST_MS = 30_000;
const MAX_SOCKET_LIST_BYTES = 16 << 20;

/** A host port that one container needs. From a range, Docker takes any free port. */
export interface WantedPort extends HostPorts {
  /** The service that needs the port, as `PROJECT/SERVICE`. */
  service: string;
}

/** Host ports that are unavailable to Docker. `problem` gives the reason and the remedy. */
export interface TakenPort extends HostPorts {
  problem: string;
  /** Whether the HTTP proxy serves the port. The proxy always opens ports 80 and 443 together. */
  isHttp?: boolean;
}

/** Throws unless Docker can publish all ports of these projects once they have left the cluster. */
export async function requirePorts(projects: readonly ReturningProject[]): Promise<void> {
  const wanted = projects.flatMap(({ compose }) => compose ? wantedPorts(compose) : []);
  if (wanted.length === 0) return;
  const taken = [...await portsOfOthers(projects[0]), ...await listeningPorts({ withProxy: false })];
  const addresses = Deno.networkInterfaces().map(({ address }) => canonicalAddress(address));
  const problem = portProblem(wanted, { taken, addresses });
  if (problem !== undefined) throw new Error(problem);
}

/** Waits until the proxy has closed the ports of removed applications. Prints a warning if a port stays in use. */
export async function awaitFreePorts(
  projects: readonly ReturningProject[],
  signal: AbortSignal,
): Promise<void> {
  const [{ io }] = projects;
  const wanted = projects.flatMap(({ compose }) => compose ? wantedPorts(compose) : []);
  for (let waitedMs = 0; wanted.length > 0; waitedMs += POLL_MS) {
    const problem = portProblem(wanted, { taken: await listeningPorts({ withProxy: true }) });
    if (problem === undefined) return;
    if (waitedMs >= CLOSE_MS) return await io.err(formatLines([`warning: ${problem}`]));
    await io.sleep(POLL_MS, signal);
  }
}

/** Returns the host ports of the `started` services, once for each container. */
export function wantedPorts(
  { config, started }: { config: ComposeConfig; started: readonly string[] },
): WantedPort[] {
  return started.flatMap((key) => {
    const { ports = [], network_mode: mode, scale, deploy } = config.services[key];
    const published = mode === "host" ? [] : ports.filter(({ published }) => parseInt(`${published}`) > 0);
    const ofContainer = published.map(({ published, host_ip: address, protocol }): WantedPort => {
      const [first, last = first] = `${published}`.split("-").map(Number);
      return {
        service: `${config.name}/${key}`,
        protocol: protocol === "udp" ? "udp" : "tcp",
        hostAddress: address ? canonicalAddress(address) : undefined,
        hostPort: first,
        count: last - first + 1,
      };
    });
    return Array.from({ length: scale ?? deploy?.replicas ?? 1 }, () => ofContainer).flat();
  });
}

/**
 * Returns why Docker cannot publish one of the ports, or undefined if it can publish all. `addresses` are
 * this machine's IP addresses.
 */
export function portProblem(
  wanted: readonly WantedPort[],
  { taken, addresses }: { taken: readonly TakenPort[]; addresses?: readonly string[] },
): string | undefined {
  const held = [...taken];
  // Assign single ports before ranges, because a single port has no alternative.
  for (const { service, ...range } of wanted.toSorted((a, b) => a.count - b.count)) {
    const { hostAddress: address } = range;
    const subject = `Docker cannot publish port ${hostPortsText(range)} for ${service}`;
    const isLocal = address === undefined || isAnyAddress(address) || address.startsWith("127.");
    if (!isLocal && addresses?.includes(address) === false) {
      return `${subject}. This machine does not have that address. Change it in the Compose file`;
    }
    const holderOf = (port: HostPorts) => held.find((each) => collide(port, each));
    const ports = Array.from(
      { length: range.count },
      (_, at) => ({ ...range, hostPort: range.hostPort + at, count: 1 }),
    );
    const free = ports.find((port) => holderOf(port) === undefined);
    if (free === undefined) return `${subject}. ${holderOf(ports[0])!.problem}`;
    const problem =
      `Another container of ${service} needs that port too, and Docker gives a port to only one. Change the Compose file`;
    held.push({ ...free, problem });
  }
}

/**
 * Whether two port bindings conflict. Docker listens on `0.0.0.0` only for IPv4, and on `::` only for IPv6.
 */
function collide(wanted: HostPorts, taken: TakenPort): boolean {
  const [own, other] = [wanted.hostAddress, taken.hostAddress];
  if (own !== undefined && other !== undefined && own.includes(":") !== other.includes(":")) return false;
  const [a, b] = [wanted, taken].map((port) =>
    isAnyAddress(port.hostAddress ?? "::") ? { ...port, hostAddress: undefined } : port
  );
  return taken.isHttp ? compete(a, b) : overlap(a, b);
}

/**
 * Returns the host ports of the applications and workloads that stay in the cluster. Every node opens these
 * ports, wherever the workloads run.
 */
async function portsOfOthers({ together, api }: ReturningProject): Promise<TakenPort[]> {
  const { states } = await api.client(ClusterService).list({});
  return states.flatMap(({ workloads }) => workloads).flatMap((workload) => {
    const { id, sourceRequest: request } = workload;
    const application = request && owningApplication(request);
    if (request === undefined || hasEnded(workload) || together.includes(application ?? "")) return [];
    const problem = application
      ? `The application "${application}" keeps that port open on every node. Add "${commandLine`--with ${application}`}" to migrate both, or change the port in the Compose file`
      : `The workload "${
        request.name || id
      }" keeps that port open on every node. Remove it, or change the port in the Compose file`;
    const http = [...Object.keys(httpPortsOf(request)).map(Number), ...request.ownPorts];
    return [
      ...request.publish.map((port) => ({ ...hostPortsOf(port), problem })),
      ...http.map((port) => ({
        ...tcpPort(port),
        problem,
        isHttp: request.domains.length > 0 || !!request.routing,
      })),
    ];
  });
}

/** Returns the ports on which programs of this machine listen. */
async function listeningPorts({ withProxy }: { withProxy: boolean }): Promise<TakenPort[]> {
  const { code, stdout, stderr } = await runCommand({
    program: "ss",
    args: ["-Hlntuep"],
    timeoutMs: LIST_MS,
    maxOutputBytes: MAX_SOCKET_LIST_BYTES,
  });
  if (code !== 0) throw new Error(`the ports of this machine cannot be listed: ${stderr.trim()}`);
  const lines = stdout.split("\n").filter((line) => withProxy || !line.includes(` uid:${PROXY_USER} ino:`));
  return lines.flatMap(parseSocket).map(({ protocol, address, port, program }) => ({
    protocol,
    hostAddress: address,
    hostPort: port,
    count: 1,
    problem: `${program ? `The program ${program}` : "Another program"} listens on that port${
      address ? ` at ${address}` : ""
    }. Stop it, or change the port in the Compose file`,
  }));
}
