/**
 * Converts containers to the JSON objects of the Docker Engine API, version 1.44. Commands, mounts and all
 * environment variables but the routing variables are never shown, because they may contain secrets.
 */

import type { WorkloadStats } from "../../../proto/gen/hypercore/v1/stats_pb.ts";
import { dockerId } from "../../spec/docker/docker_id.ts";
import { envEntries } from "../../spec/docker/routing_variables.ts";
import type { Container } from "./containers.ts";

/** Docker's value for a time that is not set. */
const NEVER = "0001-01-01T00:00:00Z";
/**
 * Placeholder that the emulated Docker API reports as each container's command, because the real command is
 * not disclosed. It is not empty, because the monitoring tool Glances would then fail.
 */
const HIDDEN_COMMAND = "(hidden)";
const UNITS = [["days", 86_400_000], ["hours", 3_600_000], ["minutes", 60_000], ["seconds", 1_000]] as const;

/** Returns an item of `GET /containers/json`. */
export function summaryOf(container: Container) {
  const { id, name, request, labels, state, workload } = container;
  return {
    Id: id,
    Names: [`/${name}`],
    Image: request.imageRef,
    ImageID: request.imageDigest,
    Command: HIDDEN_COMMAND,
    Created: Math.floor(Number(workload?.createdAtMs ?? 0) / 1000),
    Ports: portsOf(container),
    Labels: labels,
    State: state,
    Status: statusText(container),
    HostConfig: { NetworkMode: networkMode(container) },
    NetworkSettings: { Networks: endpointsOf(container) },
    Mounts: [],
  };
}

/** Returns the response to `GET /containers/ID/json`. */
export function detailsOf(container: Container) {
  const { id, name, request, labels, state, health, hostname, workload } = container;
  const ports = Map.groupBy(portsOf(container), ({ PrivatePort, Type }) => `${PrivatePort}/${Type}`);
  const bindings = Object.fromEntries(Array.from(ports, ([port, all]) => [
    port,
    all.flatMap(({ IP, PublicPort }) => PublicPort ? { HostIp: IP, HostPort: String(PublicPort) } : []),
  ]));
  return {
    Id: id,
    Name: `/${name}`,
    Created: timeOf(workload?.createdAtMs),
    Path: "",
    Args: [],
    Image: request.imageDigest,
    RestartCount: workload?.restarts ?? 0,
    Platform: "linux",
    State: {
      Status: state,
      Running: state === "running",
      Paused: false,
      Restarting: state === "restarting",
      OOMKilled: false,
      Dead: false,
      Pid: 0,
      ExitCode: state === "running" ? 0 : workload?.exitCode ?? 0,
      Error: "",
      StartedAt: timeOf(workload?.startedAtMs),
      FinishedAt: state === "exited" ? timeOf(workload?.changedAtMs) : NEVER,
      ...health !== "" && { Health: { Status: health, FailingStreak: 0, Log: [] } },
    },
    Config: {
      Hostname: hostname,
      Image: request.imageRef,
      Labels: labels,
      Tty: request.tty,
      Env: envEntries(container.variables),
      Cmd: [HIDDEN_COMMAND],
      ExposedPorts: Object.fromEntries(Array.from(ports.keys(), (port) => [port, {}])),
    },
    HostConfig: {
      NetworkMode: networkMode(container),
      PortBindings: bindings,
      LogConfig: { Type: "json-file", Config: {} },
    },
    NetworkSettings: { Ports: bindings, Networks: endpointsOf(container) },
    Mounts: [],
  };
}

/** Returns the response to `GET /networks/ID`. */
export function networkOf(name: string) {
  return { Name: name, Id: dockerId(name), Scope: "local", Driver: "bridge", Labels: {}, Containers: {} };
}

/** A measurement, with the time of its arrival in milliseconds since the epoch. */
export type Sample = WorkloadStats & { atMs: number };

/** Returns one object of `GET /containers/ID/stats`. Clients compute the CPU load from the two samples. */
export function statsOf({ id, name }: Container, { now, before }: { now: Sample; before?: Sample }) {
  // Docker clients compute the CPU load as the container's CPU time divided by the system's, times the number
  // of CPUs. Reporting one CPU, and the wall clock as the system's time, makes a fully used core 100 %, as in
  // Docker.
  const cpu = (sample?: Sample) => ({
    cpu_usage: { total_usage: Number(sample?.cpuUs ?? 0) * 1000 },
    system_cpu_usage: Number(sample?.clockUs ?? 0) * 1000,
    online_cpus: 1,
  });
  return {
    id,
    name: `/${name}`,
    read: timeOf(now.atMs),
    preread: timeOf(before?.atMs),
    cpu_stats: cpu(now),
    precpu_stats: cpu(before),
    pids_stats: { current: now.pids },
    memory_stats: {
      usage: Number(now.memoryBytes),
      limit: Number(now.memoryLimitBytes),
      stats: { inactive_file: 0 },
    },
    networks: { eth0: { rx_bytes: Number(now.networkInBytes), tx_bytes: Number(now.networkOutBytes) } },
    blkio_stats: {
      io_service_bytes_recursive: [
        { major: 0, minor: 0, op: "read", value: Number(now.diskReadBytes) },
        { major: 0, minor: 0, op: "write", value: Number(now.diskWrittenBytes) },
      ],
    },
  };
}

/** Formats milliseconds since the epoch as Docker does, with nine decimal places. Zero means not set. */
export function timeOf(ms: number | bigint = 0): string {
  return ms ? new Date(Number(ms)).toISOString().replace("Z", "000000Z") : NEVER;
}

function portsOf({ request, exposedPorts }: Container) {
  const published = request.publish.flatMap(({ hostPort, port, protocol, count, hostAddress }) =>
    Array.from({ length: count || 1 }, (_, offset) => ({
      IP: hostAddress || "0.0.0.0",
      PrivatePort: port + offset,
      PublicPort: hostPort + offset,
      Type: protocol,
    }))
  );
  const others = exposedPorts.map((port) => ({
    IP: undefined,
    PrivatePort: port,
    PublicPort: 0,
    Type: "tcp",
  }));
  return [...published, ...others];
}

function networkMode({ request, networks, joinedId }: Container): string {
  if (joinedId !== undefined) return `container:${joinedId}`;
  if (request.networkMode === "host" || request.networkMode === "none") return request.networkMode;
  return Object.values(networks).at(0) ?? "default";
}

function endpointsOf({ networks, address }: Container) {
  return Object.fromEntries(
    Object.values(networks).map((name) => [name, { NetworkID: dockerId(name), IPAddress: address }]),
  );
}

/** Returns the column STATUS of `docker ps`, such as "Up 3 hours (healthy)". */
function statusText({ state, health, workload }: Container): string {
  if (state === "created") return "Created";
  if (state === "running") {
    const suffix = health === "starting" ? " (health: starting)" : health && ` (${health})`;
    return `Up ${ageText(workload?.startedAtMs)}${suffix}`;
  }
  const word = state === "exited" ? "Exited" : "Restarting";
  return `${word} (${workload?.exitCode ?? 0}) ${ageText(workload?.changedAtMs)} ago`;
}

function ageText(sinceMs = 0n): string {
  const ageMs = sinceMs === 0n ? 0 : Date.now() - Number(sinceMs);
  const [unit, unitMs] = UNITS.find(([, ms]) => ageMs >= 2 * ms) ?? UNITS.at(-1)!;
  return `${Math.max(0, Math.floor(ageMs / unitMs))} ${unit}`;
}
