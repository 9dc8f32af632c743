import assert from "node:assert/strict";
import { type CallOptions, Code, ConnectError, createClient } from "@connectrpc/connect";
import { createGrpcTransport, Http2SessionManager } from "@connectrpc/connect-node";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { FileService } from "../../proto/gen/hypercore/v1/files_pb.ts";
import { ImageService } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import type { ProcessSession } from "../../runtime/engine.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { fake } from "../../tests/support/fake.ts";
import { listenApi } from "../api/listener.ts";
import { testHandler } from "../api/testing/no_audit.ts";
import { type ClientImages, imageService, MAX_IMAGE_TRANSFERS } from "../storage/images/image_service.ts";
import { request, startManager } from "../workloads/testing.ts";
import { LocalCalls, type LocalCallsOptions, MAX_LOG_RESPONSE_BYTES } from "./cluster_calls.ts";
import { localFiles, MAX_FILE_COPIES } from "./file_service.ts";
import { MAX_FORWARDED } from "./port_forward.ts";
import { MAX_LOG_STREAMS, MAX_SESSIONS, WorkloadApi } from "./workload_service.ts";

const CONNECTIONS = 4;
const DEADLINE_MS = 10_000;

Deno.test("exec and attach sessions share a limit", async () => {
  await using api = await start();
  const exec = (options: CallOptions) => api.workloads().exec(begin(api.id), options);
  const attach = (options: CallOptions) => api.workloads().attach(begin(api.id), options);
  await fill(MAX_SESSIONS, (n) => n % 2 ? attach : exec, [exec, attach]);
  while (api.openSessions() > 0) await new Promise((resolve) => setTimeout(resolve, 1));
});

Deno.test("forwarded connections are bounded", async () => {
  await using api = await start();
  using stack = new DisposableStack();
  const server = stack.use(Deno.listen({ hostname: (await api.engine.get(api.id)).address, port: 0 }));
  void (async () => {
    for await (const connection of server) await stack.use(connection).write(new Uint8Array(1));
  })();
  const { port } = server.addr;
  const connect = (options: CallOptions) => api.workloads().forwardPort(begin(api.id, port), options);
  await fill(MAX_FORWARDED, () => connect, [connect]);
});

Deno.test("log streams are bounded", async () => {
  await using api = await start();
  api.engine.writeLog(api.id, "line\n");
  const follow = (options: CallOptions) => api.workloads().streamLogs({ id: api.id, follow: true }, options);
  await fill(MAX_LOG_STREAMS, () => follow, [follow]);
});

Deno.test("image transfers are bounded", async () => {
  await using api = await start();
  const pull = (options: CallOptions) => api.images().pull({ imageRef: "web:1" }, options);
  await fill(MAX_IMAGE_TRANSFERS, () => pull, [pull]);
});

Deno.test("copies of files are bounded", async () => {
  await using api = await start();
  api.engine.files.read = async function* (_id, _path, options = {}) {
    yield new Uint8Array(1);
    await aborted(options.signal!);
  };
  const read = (options: CallOptions) => api.files().read({ id: api.id, path: "/data" }, options);
  await fill(MAX_FILE_COPIES, () => read, [read]);
});

Deno.test("a log response contains the newest whole lines that fit", async () => {
  await using api = await start();
  const line = `${"x".repeat(999)}\n`;
  const lines = MAX_LOG_RESPONSE_BYTES / line.length + 10;
  for (let n = 0; n < lines; n++) api.engine.writeLog(api.id, line);
  api.engine.writeLog(api.id, "last\n");
  const { logs } = await api.cluster.logs({ id: api.id });
  assert(logs.length <= MAX_LOG_RESPONSE_BYTES && logs.length > MAX_LOG_RESPONSE_BYTES - 2 * line.length);
  assert(logs.endsWith(`${line}last\n`));
  assert(logs.startsWith(line), "it begins with a whole line");
});

Deno.test("responses to clients on this machine are not compressed", async () => {
  await using api = await start();
  api.engine.writeLog(api.id, "x".repeat(200_000));
  const response = await fetch(`${api.baseUrl}/cluster.services.api.ClusterService/Logs`, {
    method: "POST",
    headers: { "accept-encoding": "gzip", "content-type": "application/json" },
    body: JSON.stringify({ id: api.id }),
  });
  assert.equal((await response.json()).logs.length, 200_000);
  assert.equal(response.headers.get("content-encoding"), null);
});

Deno.test("a call in the wrong protocol is answered with the reason", async () => {
  await using api = await start();
  const cases = [
    ["Exec", "json", /^415 .*it is a stream, which needs a gRPC or Connect client over HTTP\/2/],
    ["Exec", "connect+json", /^505 .*it is a stream/],
    ["StreamLogs", "json", /^415 .*it is a stream.*no equivalent call with plain JSON/],
    ["ExecSync", "connect+json", /^415 .*send content-type application\/json/],
  ] as const;
  for (const [method, type, answer] of cases) {
    const request = { method: "POST", headers: { "content-type": `application/${type}` }, body: "{}" };
    const response = await fetch(`${api.baseUrl}/hypercore.v1.WorkloadService/${method}`, request);
    assert.match(`${response.status} ${(await response.json()).message}`, answer);
  }
});

/** Starts the services on fakes. */
async function start() {
  const { manager, engine } = await startManager();
  engine.network = "127.0.0";
  const { id } = await manager.spawn(request());
  let open = 0;
  engine.exec = engine.attach = () => {
    open++;
    return Promise.resolve(endlessSession(() => open--));
  };
  const images: ClientImages = {
    pull(_ref, { signal, onProgress }) {
      onProgress({ digest: "d", status: "downloading", bytes: 0, totalBytes: 1, bytesPerSecond: 0 });
      return aborted(signal);
    },
    load: () => Promise.resolve([]),
    findBlobs: () => Promise.resolve([]),
    list: () => Promise.resolve([]),
    remove: () => Promise.resolve(),
  };
  const localCalls = new LocalCalls(fake<LocalCallsOptions>({ manager, engine }));
  const undo = new AsyncDisposableStack();
  undo.use(manager);
  const handler = testHandler((serve) => {
    serve(ClusterService, { logs: async ({ id }) => ({ logs: await localCalls.logs(id) }) });
    serve(WorkloadService, new WorkloadApi({ localCalls, manager, engine }).service());
    serve(FileService, localFiles({ engine }));
    serve(
      ImageService,
      imageService(images, { store: {}, scoped: fake({}), core: fake({}), audit: { record() {} } }),
    );
  });
  const { address: { port } } = undo.use(
    await listenApi({ address: { host: "127.0.0.1", port: 0 }, handler, log: silentLog }),
  );
  const baseUrl = `http://127.0.0.1:${port}`;
  // Several connections, because each allows only a limited number of concurrent calls.
  const transports = Array.from({ length: CONNECTIONS }, () => {
    const sessionManager = new Http2SessionManager(baseUrl);
    undo.defer(() => sessionManager.abort());
    return createGrpcTransport({ baseUrl, sessionManager });
  });
  let next = 0;
  const transport = () => transports[next++ % CONNECTIONS];
  return {
    id,
    engine,
    baseUrl,
    openSessions: () => open,
    cluster: createClient(ClusterService, transport()),
    images: () => createClient(ImageService, transport()),
    workloads: () => createClient(WorkloadService, transport()),
    files: () => createClient(FileService, transport()),
    [Symbol.asyncDispose]: () => undo.disposeAsync(),
  };
}

type Open = (options: CallOptions) => AsyncIterable<unknown>;

/** Opens the maximum number of streams, checks that further ones are refused, then replaces one. */
async function fill(max: number, kind: (n: number) => Open, refused: readonly Open[]): Promise<void> {
  const streams = await Promise.all(Array.from({ length: max }, (_, n) => opened(kind(n))));
  for (const open of refused) await assert.rejects(opened(open), isExhausted);
  streams.pop()!.leave();
  streams.push(await openedInTime(refused[0]));
  await assert.rejects(opened(refused[0]), isExhausted);
  for (const stream of streams) stream.leave();
  (await openedInTime(refused[0])).leave();
}

/** Opens a stream and waits for its first message. */
async function opened(open: Open): Promise<{ leave(): void }> {
  const leave = new AbortController();
  const iterator = open({ signal: leave.signal })[Symbol.asyncIterator]();
  const first = await iterator.next();
  assert(!first.done);
  return { leave: () => leave.abort() };
}

/** Retries until the agent has noticed that another client disconnected. */
async function openedInTime(open: Open): Promise<{ leave(): void }> {
  for (const late = AbortSignal.timeout(DEADLINE_MS);;) {
    try {
      return await opened(open);
    } catch (error) {
      if (late.aborted) throw error;
      isExhausted(error);
    }
  }
}

function isExhausted(error: unknown): boolean {
  assert(error instanceof ConnectError, String(error));
  assert.equal(error.code, Code.ResourceExhausted, error.message);
  assert.match(error.message, /Cannot open more [a-z ]+: \d+ are open already/);
  return true;
}

async function* begin(id: string, port?: number) {
  yield await Promise.resolve({ request: { case: "start" as const, value: { id, port, args: ["sleep"] } } });
}

/** Creates a process that prints nothing and runs until it is disposed. */
function endlessSession(onDispose: () => void): ProcessSession {
  const end = new AbortController();
  const exitCode = aborted(end.signal);
  exitCode.catch(() => {}); // reported to the caller that awaits it
  return {
    pid: 1,
    tty: false,
    output: {
      // deno-lint-ignore require-yield
      async *[Symbol.asyncIterator]() {
        await exitCode.catch(() => {}); // disposed: no more output
      },
    },
    write: () => Promise.resolve(),
    closeStdin: () => Promise.resolve(),
    resize: () => Promise.resolve(),
    kill: () => Promise.resolve(),
    exitCode,
    [Symbol.asyncDispose]() {
      if (!end.signal.aborted) onDispose();
      end.abort(cannot("wait for the process", "canceled", "detached"));
      return Promise.resolve();
    },
  };
}

function aborted(signal: AbortSignal): Promise<never> {
  return new Promise((_resolve, reject) => {
    if (signal.aborted) reject(signal.reason);
    signal.addEventListener("abort", () => reject(signal.reason), { once: true });
  });
}
