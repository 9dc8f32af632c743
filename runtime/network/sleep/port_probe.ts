import { PortProber } from "../probe/port_prober.ts";

/**
 * Timeout of a port probe, in milliseconds. A container responds at once, but a virtual machine takes longer.
 */
const RESPONSE_MS = 500;

/**
 * Returns the subset of the TCP ports on which a server listens at an IP address. The server sees no
 * connection.
 */
export async function listeningPorts(host: string, ports: readonly number[]): Promise<number[]> {
  const prober = new PortProber();
  const states = await Promise.all(
    ports.map((port) => prober.probe({ host, port }, { timeoutMs: RESPONSE_MS })),
  );
  return ports.filter((_, at) => states[at] === "open");
}
