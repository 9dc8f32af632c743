import assert from "node:assert/strict";
import { once } from "node:events";
import type { RequestListener } from "node:http";
import net from "node:net";
import { text } from "node:stream/consumers";
import { DockerSockets } from "./docker_sockets.ts";
import { MAX_UNREAD_BYTES } from "./paced_connections.ts";
import { assertSettles } from "../../tests/support/deadline.ts";

const NO_MOUNTS = { bind() {}, unmount: () => false, makePrivate() {}, share() {} };

function get(path: string, headers = ""): string {
  return `GET ${path} HTTP/1.1\r\nHost: docker\r\n${headers}\r\n`;
}

/** Serves the socket of one container. `send` opens a connection, and writes to it. */
async function serve(listener: RequestListener) {
  const stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const sockets = stack.use(new DockerSockets(dir, NO_MOUNTS));
  sockets.serve(() => listener);
  await sockets.open("a", Deno.gid()!);
  const send = (data: string) => {
    const socket = net.connect(sockets.path("a")).on("error", () => {});
    socket.write(data);
    return stack.adopt(socket, () => void socket.destroy());
  };
  return Object.assign(stack, { send });
}

function closed(socket: net.Socket): Promise<void> {
  return new Promise((resolve) => socket.resume().once("close", () => resolve()));
}

Deno.test("requests on one connection are answered in order, and oversized headers get status 431", async () => {
  await using server = await serve(({ url }, response) => response.end(`<${url}>`));
  const both = get("/a", `Padding: ${"x".repeat(5000)}\r\n`) + get("/b", "Connection: close\r\n");
  assert.match(await text(server.send(both)), /<\/a>.*<\/b>$/s);
  const [head] = await once(server.send(get("/", `Padding: ${"x".repeat(17_000)}\r\n`)), "data");
  assert.match(String(head), /^HTTP\/1.1 431/);
});

Deno.test("a connection with many pipelined requests is closed before they are handled", async () => {
  let handled = 0;
  await using server = await serve(() => handled++);
  await closed(server.send(get("/").repeat(1000)));
  assert.ok(handled <= 1, `${handled}`);
});

Deno.test("a stream ends when its client disconnects", async () => {
  const ended = Promise.withResolvers<void>();
  await using server = await serve((_, response) => response.once("close", ended.resolve).write("event"));
  const socket = server.send(get("/events"));
  await once(socket, "data");
  socket.destroy();
  await assertSettles(ended.promise, "the response closes");
});

Deno.test("a client that leaves too much unread gets no further response", async () => {
  await using server = await serve((_, response) => response.end(new Uint8Array(MAX_UNREAD_BYTES + 1)));
  await once(server.send(get("/")), "readable");
  const second = server.send(get("/"));
  await closed(second);
  assert.equal(second.bytesRead, 0);
});
