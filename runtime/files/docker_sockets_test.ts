import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { DockerSockets, MAX_SOCKET_CONNECTIONS } from "./docker_sockets.ts";

const REQUEST = "GET / HTTP/1.1\r\nHost: docker\r\n\r\n";

/** Opens the socket of the container "a" without mounting it. Every response is `body`, and never ends. */
async function openSocket(stack: AsyncDisposableStack, body: string) {
  const dir = await Deno.makeTempDir();
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const sockets = stack.use(
    new DockerSockets(dir, { bind() {}, unmount() {}, makePrivate() {}, share() {} }),
  );
  await sockets.open("a", Deno.gid()!);
  sockets.serve(() => (_request, response) => response.write(body));
  /** Sends requests on a new connection. Returns whether a response begins, but does not read it. */
  return async (requests = REQUEST) => {
    const socket = net.connect(sockets.path("a")).on("error", () => {});
    stack.defer(() => void socket.destroy());
    socket.write(requests);
    await once(socket, "readable").catch(() => {});
    return socket.readableLength > 0;
  };
}

Deno.test("a container's connections to Docker's socket are limited", async () => {
  await using stack = new AsyncDisposableStack();
  const isAnswered = await openSocket(stack, "x");
  for (let i = 0; i < MAX_SOCKET_CONNECTIONS; i++) assert.ok(await isAnswered());
  assert.ok(!await isAnswered());
});

Deno.test("a connection with many unanswered requests is closed", async () => {
  await using stack = new AsyncDisposableStack();
  const isAnswered = await openSocket(stack, "x");
  assert.ok(!await isAnswered(REQUEST.repeat(100)));
});

Deno.test("a container that does not read its responses gets no more of them", async () => {
  await using stack = new AsyncDisposableStack();
  const isAnswered = await openSocket(stack, "x".repeat(20 << 20));
  assert.deepEqual([await isAnswered(), await isAnswered(), await isAnswered()], [true, true, false]);
});
