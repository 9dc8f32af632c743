import type { ContainerInfo } from "../../runtime/engine.ts";
import { HTTPS_PORT, PLAIN_HTTP_PORT } from "../proxy/limits.ts";
import { parseSpawn } from "../spec/mod.ts";
import type { WorkloadContext } from "./context.ts";
import type { Workload } from "./workload.ts";

/**
 * Routes a new replica's HTTP requests to the port that its image exposes, if that port is lower than the
 * request's `image_port_below`. Stores the port in the replica's spawn request, so that later starts keep it.
 * Throws `denied` if a policy forbids the port.
 */
export async function useImagePort(
  { options: { node, policies } }: WorkloadContext,
  workload: Workload,
  { exposedPort: port = Infinity }: ContainerInfo,
): Promise<void> {
  if (workload.spec.replica === undefined || port >= workload.record.request.imagePortBelow) return;
  const { own } = await policies.choose(workload.record.request);
  const { id, spec, record } = workload;
  const { routing } = record.request;
  const request = {
    ...record.request,
    ports: { ...record.request.ports },
    routing: routing && { ...routing, port },
  };
  for (const hostPort of [PLAIN_HTTP_PORT, HTTPS_PORT]) request.ports[hostPort] &&= port;
  const { ports, health } = parseSpawn(request, node);
  policies.admit(own, { ...spec, ports, id });
  workload.spec = { ...spec, ports, health };
  workload.record = { ...record, request };
}
