import { ClusterService } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { CHUNK_BYTES } from "../../../runtime/lib/chunks.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { printable } from "../../output/mod.ts";
import { resolveName } from "../../current_project/mod.ts";

/** A port of a workload, and how to reach it. */
interface Destination {
  id: string;
  port: number;
  api: Api;
  io: Io;
  signal: AbortSignal;
}

/**
 * Runs `hypercore port-forward ID PORT…` until it is interrupted. Each connection is a separate API call, so
 * new connections follow a service through updates and moves.
 */
export async function portForward(
  given: string,
  ports: readonly string[],
  options: ClientOptions,
  io: Io,
): Promise<number> {
  const pairs = ports.map(parsePortPair);
  const id = requireId(await resolveName(given, { options, io }));
  const api = connectApi(options, io);
  await requireWorkload(id, api);
  using interrupt = untilInterrupted(io);
  const { signal } = interrupt;
  using opened = new DisposableStack();
  const listeners = pairs.map(({ local }) => opened.use(listen(local)));
  signal.addEventListener("abort", () => opened.dispose());
  await io.out(pairs.map(({ port }, i) => `127.0.0.1:${listeners[i].addr.port} -> ${id}:${port}\n`).join(""));
  await Promise.all(pairs.map(({ port }, i) => serve(listeners[i], { id, port, api, io, signal })));
  return exitCode.interrupted;
}

/** Throws unless `id` is a workload, or a schedule that has a run. */
async function requireWorkload(id: string, api: Api): Promise<void> {
  const action = `Cannot forward to "${id}"`;
  const { workload } = await api.client(WorkloadService).inspect({ id }).catch(api.failure(action));
  if (workload?.schedule === undefined) return;
  const { states } = await api.client(ClusterService).list({}).catch(api.failure(action));
  const listed = states.flatMap(({ workloads }) => workloads);
  if (listed.some(({ sourceRequest }) => sourceRequest?.job?.scheduleId === workload.id)) return;
  throw new CommandError(
    `${action}: the schedule has no run; "${commandLine`hypercore list ${id}`}" shows when the next one is due`,
    exitCode.failed,
  );
}

async function serve(listener: Deno.TcpListener, destination: Destination): Promise<void> {
  const open = new Set<Promise<void>>();
  for await (const connection of listener) {
    const done: Promise<void> = carry(connection, destination).finally(() => open.delete(done));
    open.add(done);
  }
  await Promise.all(open);
}

/** Forwards one connection. A failure is printed, and does not affect other connections. */
async function carry(connection: Deno.TcpConn, { id, port, api, io, signal }: Destination): Promise<void> {
  using _connection = connection;
  const ended = new AbortController();
  async function* messages() {
    yield { request: { case: "start", value: { id, port } } } as const;
    const buffer = new Uint8Array(CHUNK_BYTES);
    // Call the connection's `read` method instead of using its `readable` stream, because the end of that
    // stream would close the connection in both directions.
    for (let count; (count = await connection.read(buffer).catch(() => ended.abort()));) {
      yield { request: { case: "data", value: buffer.slice(0, count) } } as const;
    }
  }
  const call = { signal: AbortSignal.any([signal, ended.signal]), timeoutMs: 0 };
  try {
    connection.setNoDelay(true);
    for await (const { data } of api.client(WorkloadService).forwardPort(messages(), call)) {
      for (let at = 0; at < data.length;) at += await connection.write(data.subarray(at));
    }
  } catch (error) {
    if (!call.signal.aborted) {
      await io.err(`hypercore: ${apiError(`Cannot forward to "${id}"`, api, error).message}\n`);
    }
  } finally {
    ended.abort();
  }
}

function listen(port: number): Deno.TcpListener {
  try {
    return Deno.listen({ hostname: "127.0.0.1", port });
  } catch (cause) {
    throw new CommandError(
      `Cannot listen on 127.0.0.1:${port}: ${reasonOf(cause)}; LOCAL:PORT selects another port`,
      exitCode.failed,
      { cause },
    );
  }
}

function parsePortPair(text: string): { local: number; port: number } {
  const [, first, second] = /^(?:([0-9]{0,5}):)?([0-9]{1,5})$/.exec(text) ?? [];
  const local = Number(first ?? second);
  const port = Number(second);
  if (port >= 1 && Math.max(local, port) <= 65_535) return { local, port };
  throw new UsageError(`"${printable(text)}" is not PORT or LOCAL:PORT, with ports from 1 to 65535`);
}
