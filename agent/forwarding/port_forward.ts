import { connect } from "node:net";
import { pipeline } from "node:stream/promises";
import type { ForwardPortRequest } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import type { Workload } from "../workloads/workload.ts";

/** Maximum number of concurrent connections of `port-forward` to the workloads of a node. */
export const MAX_FORWARDED = 128;

type Requests = AsyncIterable<ForwardPortRequest["request"]>;

/**
 * Connects to a TCP port at a workload's own address. Writes the data of `requests`, and yields what the workload sends until it closes
 * the connection. Throws `precondition` if the connection fails.
 */
export async function* forwardPort(
  { id, routable: { containerAddress: host } }: Workload,
  { port, requests, signal }: { port: number; requests: Requests; signal: AbortSignal },
): AsyncGenerator<{ data: Uint8Array }> {
  const action = `Cannot reach port ${port} of workload "${id}"`;
  if (port < 1 || port > 65_535) throw new RuntimeError("invalid", `${action}: a port is 1 to 65535`);
  if (!host) throw new RuntimeError("precondition", `${action}: it does not run, or has no address`);
  const socket = connect({ host, port, signal, noDelay: true, allowHalfOpen: true });
  pipeline(dataOf(requests), socket).catch((error) => socket.destroy(error));
  try {
    for await (const data of socket) yield { data };
  } catch (cause) {
    signal.throwIfAborted();
    throw new RuntimeError("precondition", `${action}: ${reasonOf(cause)}`, { cause });
  } finally {
    socket.destroy();
  }
}

async function* dataOf(requests: Requests): AsyncGenerator<Uint8Array> {
  for await (const request of requests) if (request.case === "data") yield request.value;
}
