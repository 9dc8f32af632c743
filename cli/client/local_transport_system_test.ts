import assert from "node:assert/strict";
import { once } from "node:events";
import { Code, ConnectError, createClient } from "@connectrpc/connect";
import { WARNING_HEADER } from "../../agent/rpc/warning_header.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ExecStartFailureSchema, WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { concatBytes } from "../../runtime/lib/streams.ts";
import { InputQueue } from "../commands/workloads/session.ts";
import { serveFakeApi } from "../testing/fake_api.ts";
import { WINDOW_BYTES } from "./http2_exchange.ts";
import { localTransport, type LocalTransportOptions } from "./local_transport.ts";

function clients(address: string, options: Partial<LocalTransportOptions> = {}) {
  const transport = localTransport(new URL(`http://${address}`), {
    authorization: () => ({}),
    onWarning: () => Promise.resolve(),
    ...options,
  });
  return {
    cluster: createClient(ClusterService, transport),
    workloads: createClient(WorkloadService, transport),
  };
}

async function* stdinOf(pieces: readonly Uint8Array[]) {
  for (const value of pieces) yield { request: { case: "stdin" as const, value } };
}

Deno.test("streams in both directions carry more than the windows of HTTP/2", async () => {
  await using api = await serveFakeApi({
    workloads: {
      async *exec(requests) {
        for await (const { request } of requests) {
          if (request.case === "stdin") yield { response: { case: "stdout", value: request.value } };
        }
      },
    },
  });
  const sizes = [0, 1, 16_379, 2 * WINDOW_BYTES, 3, WINDOW_BYTES, 70_000];
  const pieces = sizes.map((size) => new Uint8Array(size).map((_, i) => i % 251));
  const echoes = await Array.fromAsync(clients(api.address).workloads.exec(stdinOf(pieces)));
  const received = echoes.map(({ response }) => response.value as Uint8Array);
  assert.deepEqual(received.map(({ length }) => length), sizes);
  assert.deepEqual(concatBytes(received), concatBytes(pieces));
});

Deno.test("a call passes on headers, the timeout, warnings, and an error with details", async () => {
  const message = "é ".repeat(3_000); // The trailers then need several frames.
  await using api = await serveFakeApi({
    cluster: {
      list(_, { requestHeader, responseHeader, timeoutMs }) {
        responseHeader.set(WARNING_HEADER, `${requestHeader.get("x-own")} ${timeoutMs()! > 0}`);
        const details = [{ desc: ExecStartFailureSchema, value: { exitCode: 127 } }];
        throw new ConnectError(message, Code.NotFound, undefined, details);
      },
    },
  });
  const warnings: string[] = [];
  const { cluster } = clients(api.address, {
    onWarning: (text) => Promise.resolve(void warnings.push(text)),
  });
  const error = await cluster.list({}, { headers: { "X-Own": "1" }, timeoutMs: 1e9 }).catch((error) => error);
  assert.deepEqual([error.code, error.rawMessage, warnings], [Code.NotFound, message, ["1 true"]]);
  assert.equal(error.findDetails(ExecStartFailureSchema)[0].exitCode, 127);
});

Deno.test("a stream outlasts its pings, and ends on both sides when it is canceled", async () => {
  const ended = Promise.withResolvers<void>();
  await using api = await serveFakeApi({
    workloads: {
      async *exec(requests, { signal }) {
        void once(signal, "abort").then(() => ended.resolve());
        for await (const _ of requests) yield {};
      },
    },
  });
  let expire = () => {};
  const startTimer = (_: number, action: () => void) => {
    expire = action;
    return () => {};
  };
  const { workloads } = clients(api.address, { startTimer });
  const canceled = new AbortController();
  const input = new InputQueue<object>();
  const responses = workloads.exec(input, { signal: canceled.signal })[Symbol.asyncIterator]();
  for (let round = 0; round < 3; round++) {
    // The agent responds to the previous ping before it responds to this message.
    await input.push({});
    await responses.next();
    expire();
  }
  canceled.abort();
  await assert.rejects(responses.next(), { code: Code.Canceled });
  await ended.promise;
});

Deno.test("a hung agent fails a call by its timeout, and a stream by a ping", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const startTimer = (_: number, action: () => void) => {
    const timer = setTimeout(action);
    return () => clearTimeout(timer);
  };
  const { cluster, workloads } = clients(`127.0.0.1:${listener.addr.port}`, { startTimer });
  await assert.rejects(cluster.list({}, { timeoutMs: 60_000 }), { code: Code.DeadlineExceeded });
  await assert.rejects(Array.fromAsync(workloads.exec(stdinOf([]))), { code: Code.Unavailable });
});
