import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { FakeTime } from "../../tests/support/fake_time.ts";
import http2 from "../deno/http2.ts";
import { ContainerdClient } from "../containerd/client.ts";
import { Http2Link } from "./link.ts";

/** Starts a server on a unix socket that passes each connection to `serve`. */
async function server(serve: (socket: net.Socket, http: http2.Http2Server) => void) {
  const dir = await Deno.makeTempDir({ prefix: "hc-link-" });
  const path = `${dir}/sock`;
  const http = http2.createServer();
  http.on("session", (session) => session.on("error", () => {}));
  const sockets = new Set<net.Socket>();
  const listener = net.createServer((socket) => {
    sockets.add(socket.on("error", () => {}));
    serve(socket, http);
  });
  await new Promise<void>((resolve) => listener.listen(path, resolve));
  return {
    path,
    http,
    connections: () => sockets.size,
    async [Symbol.asyncDispose]() {
      for (const socket of sockets) socket.destroy();
      await new Promise((resolve) => listener.close(resolve));
      await Deno.remove(dir, { recursive: true });
    },
  };
}

/** Ways in which the server closes a connection; `onConnection` closes it before the first request. */
const DEATHS: Record<string, { onConnection?: boolean; die: (socket: net.Socket) => void }> = {
  "before the first byte": { onConnection: true, die: (socket) => socket.destroy() },
  "a moment after the connection": {
    onConnection: true,
    die: (socket) => void setTimeout(() => socket.destroy(), 5),
  },
  "with a call under way": { die: (socket) => socket.destroy() },
  "with a call under way, in order": { die: (socket) => void socket.end() },
};

for (const [when, { onConnection, die }] of Object.entries(DEATHS)) {
  Deno.test(`a server that dies ${when} fails the call immediately`, async () => {
    let isDying = true;
    await using there = await server((socket, http) => {
      if (isDying && onConnection) return die(socket);
      http.emit("connection", socket);
      http.once("stream", (stream: http2.ServerHttp2Stream) => {
        stream.on("error", () => {});
        if (isDying) return die(socket);
        stream.respond({ ":status": 200, "content-type": "application/grpc" }, { waitForTrailers: true });
        stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" }));
        stream.end(new Uint8Array(5));
      });
    });
    await using client = new ContainerdClient({ socket: there.path, namespace: "test" });
    for (let i = 0; i < 20; i++) {
      await assert.rejects(client.version.version({}), { code: "unavailable" });
    }
    isDying = false;
    assert.equal((await client.version.version({})).version, "");
  });
}

Deno.test("idle connections are closed, unresponsive ones are detected by pings", async () => {
  using time = new FakeTime();
  await using there = await server((socket, http) => void http.emit("connection", socket));
  there.http.on("stream", (stream: http2.ServerHttp2Stream) => {
    stream.on("error", () => {});
    stream.respond({ ":status": 200 });
    stream.end("x");
  });
  const connect = () => net.connect(there.path);
  const call = async (link: Http2Link) => {
    const stream = await link.request("GET", "/", {});
    stream.resume();
    await new Promise((resolve) => stream.once("close", resolve));
  };
  const link = await Http2Link.connect("http://localhost", connect, { idleMs: 20, pingIntervalMs: 1 });
  await call(link);
  await time.tick(5); // the next call begins with a ping
  await call(link);
  assert.equal(link.isBusy, false);
  await time.tick(20);
  assert.equal(link.isOpen, false);
  await assert.rejects(link.request("GET", "/", {}));

  await using silent = await server(() => {});
  const other = await Http2Link.connect("http://localhost", () => net.connect(silent.path), {
    pingIntervalMs: 1,
    pingTimeoutMs: 20,
  });
  assert.equal(other.isOpen, true);
  await time.tick(5);
  await assert.rejects(time.run(other.request("GET", "/", {})), /it does not respond/);
  assert.equal(other.isOpen, false);
});

Deno.test("a connection with a pending ping does not count as idle", async () => {
  using time = new FakeTime();
  await using there = await server((socket, http) => void http.emit("connection", socket));
  there.http.on("stream", (stream: http2.ServerHttp2Stream) => {
    stream.respond({ ":status": 200 });
    stream.end("x");
  });
  let gate = Promise.resolve();
  await using between = await server((socket) => {
    const onward = net.connect(there.path).on("error", () => {});
    socket.on("data", (bytes) => onward.write(bytes)).on("close", () => onward.destroy());
    onward.on("data", (bytes) => void gate.then(() => socket.write(bytes)));
  });
  const link = await Http2Link.connect("http://localhost", () => net.connect(between.path), {
    idleMs: 20,
    pingIntervalMs: 0,
  });
  const answered = Promise.withResolvers<void>();
  gate = answered.promise;
  await time.tick(1);
  const asked = link.request("GET", "/", {});
  await time.tick(60);
  answered.resolve();
  const stream = await asked;
  stream.resume();
  await new Promise((resolve) => stream.once("close", resolve));
  await time.tick(20);
  assert.equal(link.isOpen, false);
});

Deno.test("a closing connection, which refuses pings, gets only one per interval", async () => {
  using time = new FakeTime();
  await using there = await server((socket, http) => void http.emit("connection", socket));
  there.http.on("stream", (stream: http2.ServerHttp2Stream) => {
    stream.on("error", () => {}).session!.goaway(http2.constants.NGHTTP2_NO_ERROR, stream.id);
  });
  const link = await Http2Link.connect("http://localhost", () => net.connect(there.path), {
    pingIntervalMs: 100,
  });
  const stream = (await link.request("GET", "/", {})).on("error", () => {});
  await new Promise((resolve) => stream.session!.once("goaway", resolve));
  const session = stream.session!, ping = session.ping.bind(session);
  let pings = 0;
  Object.assign(session, { ping: (done: () => void) => (pings++, ping(done)) });
  for (let count = 0; count < 35; count++) await time.tick(10);
  link.destroy();
  assert.equal(pings, 3);
});

for (const isStall of [true, false]) {
  Deno.test(`a call with a grace period ${isStall ? "outlasts a stall" : "fails after it"}`, async () => {
    using time = new FakeTime();
    const accepted = Promise.withResolvers<() => void>();
    await using there = await server((socket, http) =>
      accepted.resolve(() => http.emit("connection", socket))
    );
    there.http.on("stream", (stream: http2.ServerHttp2Stream, headers) => {
      stream.on("error", () => {});
      if (headers[":path"] !== "/echo") return;
      stream.respond({ ":status": 200 });
      stream.pipe(stream);
    });
    const link = await Http2Link.connect("http://localhost", () => net.connect(there.path), {
      pingIntervalMs: 1_000,
      pingTimeoutMs: 100,
      grace: { appliesTo: (path) => path === "/echo", ms: 500 },
    });
    const echo = await link.request("POST", "/echo", {}), other = await link.request("POST", "/", {});
    const assertFailsAfter = async (stream: http2.ClientHttp2Stream, ms: number) => {
      const [[error]] = await Promise.all([once(stream, "error"), time.tick(ms)]);
      assert.equal(error.code, "ETIMEDOUT");
    };
    await assertFailsAfter(other, 1_100);
    assert.deepEqual([link.isOpen, link.isBusy], [false, true]);
    if (!isStall) return await assertFailsAfter(echo, 500);
    (await accepted.promise)();
    for (const text of ["at once", "later"]) {
      echo.write(text);
      assert.equal(String(await once(echo, "data")), text);
      await time.tick(500);
      assert.ok(link.isBusy);
    }
    link.destroy();
  });
}
