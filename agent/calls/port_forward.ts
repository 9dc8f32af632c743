import { addAbortListener } from "node:events";
import type { ForwardPortRequest } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { inLargeChunks } from "../../runtime/lib/chunks.ts";
import { cannot, reasonOf } from "../../runtime/lib/errors.ts";
import { connectTcp } from "../../runtime/lib/tcp.ts";
import type { Workload } from "../workloads/workload.ts";

/**
 * Maximum number of concurrent connections of `port-forward` to the workloads of a node. Further ones get `resource_exhausted`.
 */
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
  const action = `reach port ${port} of workload "${id}"`;
  if (port < 1 || port > 65_535) throw cannot(action, "invalid", "a port is 1 to 65535");
  if (!host) throw cannot(action, "precondition", "it is not running, or has no address");
  try {
    using connection = await connectTcp({ hostname: host, port, signal });
    connection.setNoDelay(true);
    // Close the connection on abort even while this generator is suspended, which happens if the client does
    // not read.
    using _closing = addAbortListener(signal, () => connection[Symbol.dispose]());
    // Ignore send errors. A reset or an abort also ends the read loop, which reports the error after
    // delivering the earlier data.
    send(requests, connection).catch(() => {});
    for await (const data of inLargeChunks(connection.readable)) yield { data };
  } catch (cause) {
    signal.throwIfAborted();
    throw cannot(action, "precondition", reasonOf(cause), { cause });
  }
}

async function send(requests: Requests, connection: Deno.TcpConn): Promise<void> {
  const writer = connection.writable.getWriter();
  for await (const request of requests) if (request.case === "data") await writer.write(request.value);
  await connection.closeWrite();
}
