/**
 * The control for transfers: runs the command in the arguments, and passes its standard input and output through one
 * HTTP/2 connection. The client is the CLI's, and the server has the agent's settings. They share a process, and there
 * is no protobuf, no token and no container.
 */

import { once } from "node:events";
import type { ServerHttp2Stream } from "node:http2";
import type { AddressInfo } from "node:net";
import { pipeline } from "node:stream/promises";
import { Http2Exchange, WINDOW_BYTES } from "../../../cli/client/http2_exchange.ts";
import http2 from "../../../runtime/deno/http2.ts";
import { readInLargeChunks } from "../../../runtime/deno/large_reads.ts";
import { inLargeChunks } from "../../../runtime/lib/chunks.ts";
import { concatBytes, writeAll } from "../../../runtime/lib/streams.ts";

/** Number of frames of 16 KiB that make about one chunk. */
const CHUNK_FRAMES = 16;

const [program, ...args] = Deno.args;
const child = new Deno.Command(program, { args, stdin: "piped", stdout: "piped" }).spawn();

const server = http2.createServer({
  settings: { initialWindowSize: WINDOW_BYTES, maxFrameSize: WINDOW_BYTES },
});
server.on("connection", readInLargeChunks);
server.on("session", (session) => session.setLocalWindowSize(WINDOW_BYTES));
server.on("stream", (stream: ServerHttp2Stream) => {
  stream.respond();
  void ReadableStream.from<Uint8Array>(stream.iterator({ destroyOnReturn: false })).pipeTo(child.stdin);
  void pipeline(inLargeChunks(child.stdout, { fills: true }), stream);
});
await once(server.listen(0, "127.0.0.1"), "listening");

const conn = await Deno.connect({ hostname: "127.0.0.1", port: (server.address() as AddressInfo).port });
conn.setNoDelay(true);
const exchange = new Http2Exchange(conn);
exchange.start([[":method", "POST"], [":scheme", "http"], [":authority", "relay"], [":path", "/"]]);
await Promise.all([send(), receive()]);
Deno.exit((await child.status).code);

async function send(): Promise<void> {
  for await (const chunk of inLargeChunks(Deno.stdin.readable, { fills: true })) await exchange.send(chunk);
  await exchange.endRequest();
}

/** Joins the frames, because a write for each would cost more than the CLI's write for each message. */
async function receive(): Promise<void> {
  const frames: Uint8Array[] = [];
  const flush = () => writeAll(Deno.stdout, concatBytes(frames.splice(0)));
  for await (const part of exchange.response()) {
    if (part instanceof Uint8Array && frames.push(part) === CHUNK_FRAMES) await flush();
  }
  await flush();
}
