import assert from "node:assert/strict";
import { silentLog } from "../../../../runtime/lib/log.ts";
import { FakeTime } from "../../../../tests/support/fake_time.ts";
import { freePort } from "../../../../tests/support/free_port.ts";
import { until } from "../../../../tests/support/until.ts";
import {
  DnsServer,
  type DnsServerOptions,
  MAX_CONTAINER_DNS_CONNECTIONS,
  MAX_CONTAINER_QUERIES,
  type Resolution,
} from "./dns_server.ts";
import { forward } from "./forwarder.ts";
import { parseQuery, readMessage, recordsResponse, workloadNames, writeMessage } from "./message.ts";
import { nameServers, NodeResolvers } from "./node_resolvers.ts";

const HOST = "127.0.0.1";
/** A query for the address of `db` with id 0x1234 that asks for recursion. */
const QUERY = new Uint8Array([0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 2, 100, 98, 0, 0, 1, 0, 1]);

function start(resolve: DnsServerOptions["resolve"], upstreamPort?: number) {
  const port = freePort();
  const server = new DnsServer({ hostname: HOST, port, resolve, upstreamPort, log: silentLog });
  server.start();
  return {
    port,
    ask: (name: string, type: "A" | "AAAA" = "A") =>
      Deno.resolveDns(name, type, { nameServer: { ipAddr: HOST, port } }),
    [Symbol.asyncDispose]: () => server[Symbol.asyncDispose](),
  };
}

Deno.test("names of workloads are answered, others by a name server on loopback", async () => {
  await using upstream = start(() => Promise.resolve({ type: "A", data: ["192.0.2.7"] }));
  await using server = start((container, name) => {
    assert.equal(container, HOST);
    if (name === "db") return { type: "A", data: ["10.127.0.5"] };
    return Promise.resolve({ type: "forward", servers: [HOST] });
  }, upstream.port);
  assert.deepEqual(await server.ask("DB."), ["10.127.0.5"]);
  await assert.rejects(server.ask("db.", "AAAA"), /no records? found/i);
  assert.deepEqual(await server.ask("example.org."), ["192.0.2.7"]);

  using connection = await Deno.connect({ hostname: HOST, port: server.port });
  for (const name of ["db", "ns"]) {
    const query = QUERY.slice();
    query.set(new TextEncoder().encode(name), 13);
    await writeMessage(connection, query);
    const response = await readMessage(connection);
    assert.deepEqual(response?.slice(0, 2), QUERY.slice(0, 2));
    assert.deepEqual([...response!.slice(-4)], name === "db" ? [10, 127, 0, 5] : [192, 0, 2, 7]);
  }
});

Deno.test("a name that no server answers is a failure, not a missing name", async () => {
  await using server = start(() => Promise.resolve({ type: "forward", servers: [] }));
  using socket = await Deno.connect({ hostname: HOST, port: server.port });
  await writeMessage(socket, QUERY);
  const response = await readMessage(socket);
  assert.equal(response![3] & 15, 2, "SERVFAIL");
});

Deno.test("the next name server is asked if one refuses a query", async () => {
  const port = freePort();
  const [refused, resolved] = [5, 0].map((code) => {
    const response = QUERY.slice();
    response[3] = code;
    return response;
  });
  await using stack = new AsyncDisposableStack();
  for (const [hostname, response] of [["127.0.0.1", refused], ["127.0.0.2", resolved]] as const) {
    const socket = stack.adopt(Deno.listenDatagram({ transport: "udp", hostname, port }), (it) => it.close());
    const serve = async () => {
      for await (const [query, from] of socket) {
        await socket.send(Uint8Array.of(...query.subarray(0, 2), ...response.subarray(2)), from);
      }
    };
    void serve();
  }
  const ask = (...servers: string[]) =>
    forward(QUERY, { servers, port, isTcp: false, signal: new AbortController().signal });
  assert.deepEqual(await ask("127.0.0.1", "127.0.0.2"), resolved);
  assert.deepEqual(await ask("127.0.0.1"), refused);
});

Deno.test("responses of a name server are accepted however its IPv6 address is written", async () => {
  using socket = Object.assign(Deno.listenDatagram({ transport: "udp", hostname: "::1", port: 0 }), {
    [Symbol.dispose]: () => socket.close(),
  });
  const { port } = socket.addr as Deno.NetAddr;
  const response = forward(QUERY, {
    servers: ["0:0:0:0:0:0:0:1"],
    port,
    isTcp: false,
    signal: new AbortController().signal,
  });
  const [query, from] = await socket.receive();
  await socket.send(query, from);
  assert.deepEqual(await response, QUERY);
});

Deno.test("rule 8: queries and DNS connections of a container are limited", async () => {
  const answer = Promise.withResolvers<Resolution>();
  let asked = 0, arrived = Promise.withResolvers<void>();
  await using server = start(() => {
    asked++;
    arrived.resolve();
    return answer.promise;
  });
  const connections = await Promise.all(
    Array.from(
      { length: MAX_CONTAINER_DNS_CONNECTIONS },
      () => Deno.connect({ hostname: HOST, port: server.port }),
    ),
  );
  for (const connection of connections) await writeMessage(connection, QUERY);
  await until("all connections are served", () => asked === MAX_CONTAINER_DNS_CONNECTIONS);
  using refused = await Deno.connect({ hostname: HOST, port: server.port });
  assert.equal(await refused.read(new Uint8Array(1)), null);

  const socket = Deno.listenDatagram({ transport: "udp", hostname: HOST, port: 0 });
  const to: Deno.NetAddr = { transport: "udp", hostname: HOST, port: server.port };
  for (let sent = 0; sent < MAX_CONTAINER_QUERIES; sent++) {
    const before = asked;
    arrived = Promise.withResolvers();
    await socket.send(QUERY, to);
    if (before < MAX_CONTAINER_QUERIES) await arrived.promise;
  }
  // Once the query of another container has arrived, the server has read all earlier ones.
  const other = Deno.listenDatagram({ transport: "udp", hostname: "127.0.0.2", port: 0 });
  await other.send(QUERY, to);
  await arrived.promise;
  answer.resolve({ type: "A", data: ["10.127.0.5"] });
  await Promise.all([socket.receive(), other.receive()]);
  assert.equal(asked, MAX_CONTAINER_QUERIES + 1);
  other.close();
  socket.close();
  for (const connection of connections) connection.close();
});

Deno.test("the name server retries until its port is free, and logs the reason once", async () => {
  using time = new FakeTime();
  const port = freePort();
  const [udp, tcp] = [
    Deno.listenDatagram({ transport: "udp", hostname: HOST, port }),
    Deno.listen({ hostname: HOST, port }),
  ];
  const errors: string[] = [];
  let isRunning = false;
  const log = {
    ...silentLog,
    error: (message: string) => void errors.push(message),
    info: () => void (isRunning = true),
  };
  const resolve = (): Resolution => ({ type: "A", data: ["10.127.0.5"] });
  await using server = new DnsServer({ hostname: HOST, port, resolve, log });
  server.start();
  udp.close(); // the TCP port is still taken at the next attempt
  await time.tick(1_500);
  assert(!isRunning);
  tcp.close();
  await time.tick(1_000);
  assert(isRunning);
  const nameServer = { ipAddr: HOST, port };
  assert.deepEqual(await Deno.resolveDns("db.", "A", { nameServer }), ["10.127.0.5"]);
  assert.equal(errors.length, 1);
});

Deno.test("malformed messages are ignored", () => {
  assert.equal(parseQuery(new Uint8Array(3)), undefined);
  const query = parseQuery(QUERY)!;
  assert.deepEqual([query.id, query.name, query.type, query.isRecursive], [0x1234, "db", "A", true]);
  assert.equal(
    parseQuery(recordsResponse(query, { type: "A", data: ["10.127.0.5"], isTcp: false })),
    undefined,
    "a response",
  );
});

Deno.test("a workload is named with its network, the search domain, both or neither", () => {
  const inShop = [{ name: "db.shop" }, { name: "db", network: "shop" }];
  assert.deepEqual(workloadNames("db"), [{ name: "db" }]);
  assert.deepEqual(workloadNames("db.internal"), [{ name: "db" }]);
  assert.deepEqual(workloadNames("db.shop"), inShop);
  assert.deepEqual(workloadNames("db.shop.internal"), inShop);
  assert.deepEqual(workloadNames(""), [{ name: "" }]);
  assert.deepEqual(workloadNames("a.b.c"), [{ name: "a.b.c" }, { name: "a.b", network: "c" }]);
});

Deno.test("a node's name servers are read from its resolv.conf", async () => {
  const text =
    "# nameserver 10.0.0.9\nnameserver 127.0.0.53\nnameserver ::1\nnameserver x\n nameserver 10.0.0.1\n";
  assert.deepEqual(nameServers(text), ["127.0.0.53", "::1", "10.0.0.1"]);
  const resolvers = new NodeResolvers("/nonexistent");
  const lists = await Promise.all([resolvers.list(), resolvers.list()]);
  assert.deepEqual(lists, [["127.0.0.1"], ["127.0.0.1"]], "also for the second of two queries at the start");
});
