import { PortProber } from "../probe/port_prober.ts";

/** Time for a response, milliseconds. A container responds at once, a virtual machine later. */
const RESPONSE_MS = 500;

/** Returns those of the TCP ports on which a server listens at an IP address. The server gets no connection. */
export async function listeningPorts(host: string, ports: readonly number[]): Promise<number[]> {
  const prober = new PortProber();
  const states = await Promise.all(
    ports.map((port) => prober.probe({ host, port }, { timeoutMs: RESPONSE_MS })),
  );
  return ports.filter((_, at) => states[at] === "open");
}
