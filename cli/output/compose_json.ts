/** Describes workloads in Docker Compose's terms, for scripts that parse the output of `ps`. */

import type { WorkloadState } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { workloadJson } from "./json.ts";

/**
 * Maps a workload's status to Docker's container state. A sleeping workload still responds to requests, so it
 * counts as running.
 */
const STATES: Partial<Record<WorkloadState["status"], string>> = {
  starting: "created",
  scheduled: "created",
  pool: "created",
  running: "running",
  sleeping: "running",
  "backing-off": "restarting",
  stalled: "paused",
  stopping: "removing",
  stopped: "exited",
  completed: "exited",
  failed: "exited",
};

/** Returns Docker's word for the status of a workload; "dead" if its node is unreachable. */
export function composeState({ status }: Pick<WorkloadState, "status">): string {
  return STATES[status] ?? "dead";
}

/** Converts a workload to a line of `docker compose ps --format json`. `service` is its key in the Compose file. */
export function composeJson(workload: WorkloadState, service: string) {
  const { id, name, image, status, health, exitCode, createdAt, labels, networks } = workloadJson(
    workload,
    "",
  );
  const { replica, job, entrypoint = [], args = [], mounts = [] } = workload.sourceRequest ?? {};
  const state = composeState(workload);
  const code = state === "running" ? 0 : exitCode ?? 0;
  const texts: Record<string, string> = {
    running: health === undefined ? "Up" : `Up (${health})`,
    restarting: `Restarting (${code})`,
    exited: `Exited (${code})`,
  };
  const publishers = publishersOf(workload);
  return {
    ID: id,
    Name: name || id,
    Names: name || id,
    Image: image,
    Command: [...entrypoint, ...args].join(" "),
    Project: (replica ?? job)?.application ?? "",
    Service: service,
    CreatedAt: createdAt ?? "",
    State: state,
    Status: texts[state] ?? status,
    Health: health ?? "",
    ExitCode: code,
    Labels: Object.entries(labels).map((pair) => pair.join("=")).join(),
    Mounts: mounts.flatMap(({ source }) => source || []).join(),
    Networks: networks.join(),
    Ports: publishers.map((each) => `${each.URL}:${each.PublishedPort}->${each.TargetPort}/${each.Protocol}`)
      .join(", "),
    Publishers: publishers,
  };
}

function publishersOf({ sourceRequest }: WorkloadState) {
  const { publish = [], ownPorts = [], ports = {} } = sourceRequest ?? {};
  const proxied = ownPorts.map((hostPort) => ({
    hostPort,
    port: ports[hostPort],
    protocol: "tcp",
    hostAddress: "",
    count: 1,
  }));
  return [...publish, ...proxied].flatMap(({ hostAddress, hostPort, port, protocol, count }) =>
    Array.from({ length: count || 1 }, (_, index) => ({
      URL: hostAddress || "0.0.0.0",
      TargetPort: port + index,
      PublishedPort: hostPort + index,
      Protocol: protocol,
    }))
  );
}
