import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { once } from "node:events";
import type { OutgoingHttpHeaders, ServerHttp2Stream } from "node:http2";
import { create, toBinary } from "@bufbuild/protobuf";
import { VersionResponseSchema } from "../../proto/gen/containerd/services/version/v1/version_pb.ts";
import http2 from "../deno/http2.ts";
import { RuntimeError } from "../lib/errors.ts";
import { ContainerdClient, MAX_MESSAGE_BYTES, NO_TIMEOUT } from "./client.ts";

/** Timeout for the end of a call, milliseconds; far longer than any call takes. */
const DEADLINE_MS = 60_000;

/** HTTP/2 frames of a server: empty settings, and GOAWAY with last stream 0. */
const SETTINGS = [0, 0, 0, 4, 0, 0, 0, 0, 0];
const GO_AWAY = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/** Header frame of a response on stream 1: `:status: 200` and `content-type: application/grpc`. */
const ANSWER = [
  ...[0, 0, 20, 1, 4, 0, 0, 0, 1, 0x88, 0x0f, 0x10, 16],
  ...new TextEncoder().encode("application/grpc"),
];

/** Simulates how far a containerd serves a connection before it is killed. */
type Death = (connection: Deno.Conn) => Promise<void> | void;

const read = (connection: Deno.Conn) => connection.read(new Uint8Array(65_536));
const write = (connection: Deno.Conn, bytes: number[]) => connection.write(new Uint8Array(bytes));

const DEATHS: Record<string, Death> = {
  "at once": () => {},
  "in the middle of the greeting": async (connection) => {
    await connection.read(new Uint8Array(1));
  },
  "after its own greeting": async (connection) => {
    await write(connection, SETTINGS);
  },
  "when it has read the request": async (connection) => {
    await read(connection);
    await write(connection, SETTINGS);
    await read(connection);
  },
  "after it has asked for the end": async (connection) => {
    await read(connection);
    await write(connection, [...SETTINGS, ...GO_AWAY]);
    await read(connection);
  },
  "in the middle of the answer": async (connection) => {
    await read(connection);
    await write(connection, SETTINGS);
    await read(connection);
    await write(connection, ANSWER);
  },
};

/** Listens on a socket. Runs `death` for each connection, then closes the connection. */
function dying(path: string, death: Death): AsyncDisposable {
  const listener = Deno.listen({ transport: "unix", path });
  const serving = (async () => {
    for await (const connection of listener) {
      try {
        await death(connection);
      } catch {
        // The client has closed the connection first.
      }
      connection.close();
    }
  })();
  return {
    async [Symbol.asyncDispose]() {
      listener.close();
      await serving;
    },
  };
}

async function failure(call: Promise<unknown>): Promise<string> {
  const { promise, resolve } = Promise.withResolvers<string>();
  const timer = setTimeout(() => resolve("it never ended"), DEADLINE_MS);
  const outcome = call.then(() => "no failure", (error) => {
    return error instanceof RuntimeError ? error.code : String(error);
  });
  try {
    return await Promise.race([outcome, promise]);
  } finally {
    clearTimeout(timer);
  }
}

for (const [when, death] of Object.entries(DEATHS)) {
  Deno.test(`calls without a deadline fail when containerd dies ${when}`, async () => {
    const dir = await Deno.makeTempDir();
    try {
      const socket = `${dir}/s`;
      await using _server = dying(socket, death);
      await using client = new ContainerdClient({ socket, namespace: "n", timeoutMs: NO_TIMEOUT });
      for (let round = 0; round < 3; round++) {
        assert.equal(await failure(client.tasks.wait({ containerId: "c" })), "unavailable");
      }
      const calls = Array.from({ length: 20 }, () => failure(client.version.version({})));
      assert.deepEqual(new Set(await Promise.all(calls)), new Set(["unavailable"]));
      const events = (async () => {
        for await (const _ of client.events.subscribe({}));
      })();
      assert.equal(await failure(events), "unavailable");
    } finally {
      await Deno.remove(dir, { recursive: true });
    }
  });
}

Deno.test("a call to an unresponsive containerd ends by timeout, abort or disposal", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const socket = `${dir}/s`;
    const listener = Deno.listen({ transport: "unix", path: socket });
    const client = new ContainerdClient({ socket, namespace: "n" });
    assert.equal(await failure(client.version.version({}, { timeoutMs: 20 })), "timeout");
    const abort = new AbortController();
    const wait = () =>
      client.tasks.wait({ containerId: "c" }, { timeoutMs: NO_TIMEOUT, signal: abort.signal });
    const canceled = failure(wait());
    abort.abort();
    assert.equal(await canceled, "canceled");
    assert.equal(await failure(wait()), "canceled");
    const cutOff = failure(client.tasks.wait({ containerId: "c" }, { timeoutMs: NO_TIMEOUT }));
    assert.equal(await failure(client.version.version({}, { timeoutMs: 20 })), "timeout");
    await client[Symbol.asyncDispose]();
    assert.equal(await cutOff, "unavailable");
    assert.equal(await failure(client.version.version({})), "unavailable");
    listener.close();
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a unary call accepts only a whole response of limited size", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  let answer: { body: Uint8Array; trailers: OutgoingHttpHeaders };
  const server = http2.createServer().on("stream", (stream: ServerHttp2Stream) => {
    stream.on("error", () => {}).resume();
    stream.respond({ "content-type": "application/grpc" }, { waitForTrailers: true });
    stream.on("wantTrailers", () => stream.sendTrailers(answer.trailers)).end(answer.body);
  });
  await once(server.listen(`${dir}/s`), "listening");
  stack.defer(() => void server.close());
  const client = stack.use(new ContainerdClient({ socket: `${dir}/s`, namespace: "n" }));
  const framed = (length: number) => {
    const message = toBinary(
      VersionResponseSchema,
      create(VersionResponseSchema, { version: "v".repeat(length) }),
    );
    const body = Buffer.concat([new Uint8Array(5), message]);
    body.writeUint32BE(message.length, 1);
    return body;
  };
  const call = (body: Uint8Array, trailers: OutgoingHttpHeaders = { "grpc-status": 0 }) => {
    answer = { body, trailers };
    return client.version.version({});
  };
  assert.equal(await failure(call(framed(9).subarray(0, -1))), "unavailable");
  assert.equal(await failure(call(framed(9), { other: 1 })), "unavailable");
  await assert.rejects(call(framed(9), { "grpc-status": 5, "grpc-message": "f%C3%BCr" }), /: für$/);
  assert.equal(await failure(call(framed(MAX_MESSAGE_BYTES))), "exhausted");
  for (const length of [0, 200_000]) assert.equal((await call(framed(length))).version.length, length);
});
