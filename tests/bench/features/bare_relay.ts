/**
 * The control for transfers: passes standard input through one connection of the agent's HTTP/2 to the command in the
 * arguments. Client and server share a process, and there is no protobuf, no token and no container.
 */

import { once } from "node:events";
import type { AddressInfo } from "node:net";
import http2 from "../../../runtime/deno/http2.ts";

const WINDOW_BYTES = 1 << 20;

const [program, ...args] = Deno.args;
const child = new Deno.Command(program, { args, stdin: "piped" }).spawn();
const server = http2.createServer({ settings: { initialWindowSize: WINDOW_BYTES } });
server.on("session", (session) => session.setLocalWindowSize(WINDOW_BYTES));
server.on("stream", (stream) => ReadableStream.from<Uint8Array>(stream).pipeTo(child.stdin));
await once(server.listen(0, "127.0.0.1"), "listening");

const { port } = server.address() as AddressInfo;
const request = http2.connect(`http://127.0.0.1:${port}`).request({ ":method": "POST" });
for await (const chunk of Deno.stdin.readable) {
  if (!request.write(chunk)) await once(request, "drain");
}
request.end();
Deno.exit((await child.status).code);
