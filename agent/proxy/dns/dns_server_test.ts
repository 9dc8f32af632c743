import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { until } from "../../../tests/support/until.ts";
import {
  DnsServer,
  type DnsServerOptions,
  MAX_CONTAINER_DNS_CONNECTIONS,
  MAX_CONTAINER_QUERIES,
  type Resolution,
} from "./dns_server.ts";
import {
  MAX_QUERY_RECORDS,
  parseQuery,
  readMessage,
  recordsResponse,
  workloadNames,
  writeMessage,
} from "./message.ts";
import { MAX_QUERY_BURST, MAX_QUERY_WAIT_MS } from "./query_pacer.ts";

const HOST = "127.0.0.1";
/** A query for the address of `db` with id 0x1234 that asks for recursion. */
const QUERY = new Uint8Array([0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 2, 100, 98, 0, 0, 1, 0, 1]);

function start(resolve: DnsServerOptions["resolve"], upstreamPort?: number, port = freePort()) {
  const server = new DnsServer({ hostname: HOST, port, resolve, upstreamPort, log: silentLog });
  server.start();
  return {
    port,
    server,
    ask: (name: string, type: "A" | "AAAA" = "A") =>
      Deno.resolveDns(name, type, { nameServer: { ipAddr: HOST, port } }),
    [Symbol.asyncDispose]: () => server[Symbol.asyncDispose](),
  };
}

Deno.test("a successor gets all new queries, while the old server answers its own", async () => {
  const slow = Promise.withResolvers<void>();
  await using old = start(() => slow.promise.then(() => ({ type: "A", data: ["192.0.2.1"] })));
  const pending = old.ask("db.");
  await until("the query has arrived", () => old.server.isBusy);
  old.server.share(true);
  await using next = start(() => ({ type: "A", data: ["192.0.2.2"] }), undefined, old.port);
  assert.deepEqual(await next.ask("db."), ["192.0.2.2"]);
  const retired = old.server.retire();
  slow.resolve();
  assert.deepEqual(await pending, ["192.0.2.1"]);
  await retired;
  next.server.share(false);
  const address = { hostname: HOST, port: old.port };
  (await Deno.connect(address)).close();
  assert.throws(
    () => Deno.listenDatagram({ transport: "udp", ...address, reuseAddress: true }),
    Deno.errors.AddrInUse,
  );
});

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

Deno.test("IPv6 addresses of outside names are passed on", async () => {
  await using upstream = start(() => Promise.resolve({ type: "AAAA", data: ["2001:db8::7"] }));
  await using server = start(() => Promise.resolve({ type: "forward", servers: [HOST] }), upstream.port);
  assert.deepEqual(await server.ask("example.org.", "AAAA"), ["2001:db8::7"]);
});

Deno.test("an internet-only container learns no private address", async () => {
  const records = { "web.example": "192.0.2.7", "nas.example": "192.168.1.7", "v6.example": "fd00::7" };
  await using upstream = start((_, name) => ({
    type: name === "v6.example" ? "AAAA" : "A",
    data: [records[name as keyof typeof records]],
  }));
  await using server = start(() => ({ type: "forward", servers: [HOST], isPublicOnly: true }), upstream.port);
  assert.deepEqual(await server.ask("web.example."), ["192.0.2.7"]);
  await assert.rejects(server.ask("nas.example."), Deno.errors.NotFound);
  await assert.rejects(server.ask("v6.example.", "AAAA"), Deno.errors.NotFound);
});

Deno.test("a name that no server answers is a failure, not a missing name", async () => {
  await using server = start(() => Promise.resolve({ type: "forward", servers: [] }));
  using socket = await Deno.connect({ hostname: HOST, port: server.port });
  await writeMessage(socket, QUERY);
  const response = await readMessage(socket);
  assert.equal(response![3] & 15, 2, "SERVFAIL");
});

Deno.test("addresses in the node's hosts file are answered, other types forwarded", async () => {
  const addresses = ["192.0.2.9", "2001:db8::9"];
  await using server = start(() => Promise.resolve({ type: "forward", servers: [], addresses }));
  assert.deepEqual([...await server.ask("nas."), ...await server.ask("nas.", "AAAA")], addresses);
  using socket = await Deno.connect({ hostname: HOST, port: server.port });
  await writeMessage(socket, QUERY.with(-3, 15)); // MX
  assert.equal((await readMessage(socket))![3] & 15, 2, "SERVFAIL, since there is no server");
});

Deno.test("names of workloads resolve while forwarded queries are at their limit", async () => {
  using _time = new FakeTime();
  using stack = new DisposableStack();
  const open = () =>
    stack.adopt(Deno.listenDatagram({ transport: "udp", hostname: HOST, port: 0 }), (it) => it.close());
  const silent = open(), client = open();
  await using server = start(
    (_, name) => name === "ns" ? { type: "A", data: ["10.127.0.5"] } : { type: "forward", servers: [HOST] },
    (silent.addr as Deno.NetAddr).port,
  );
  const to: Deno.NetAddr = { transport: "udp", hostname: HOST, port: server.port };
  for (let sent = 0; sent < MAX_CONTAINER_QUERIES; sent++) {
    await client.send(QUERY, to);
    await silent.receive();
  }
  await client.send(QUERY, to);
  await client.send(QUERY.with(13, 110).with(14, 115), to);
  assert.deepEqual([...(await client.receive())[0].slice(-4)], [10, 127, 0, 5]);
  await open().send(Uint8Array.of(1), silent.addr);
  assert.deepEqual((await silent.receive())[0], Uint8Array.of(1), "the query above the limit was dropped");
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

Deno.test("a busy container waits for UDP and TCP answers, and its neighbor does not", async () => {
  using time = new FakeTime();
  using stack = new DisposableStack();
  const [busy, neighbor] = [HOST, "127.0.0.2"].map((hostname) =>
    stack.adopt(Deno.listenDatagram({ transport: "udp", hostname, port: 0 }), (it) => it.close())
  );
  let asked = 0;
  await using server = start(() => (asked++, { type: "A", data: ["10.127.0.5"] }));
  const send = (from: Deno.DatagramConn) =>
    from.send(QUERY, { transport: "udp", hostname: HOST, port: server.port });
  using connection = await Deno.connect({ hostname: HOST, port: server.port });
  for (let sent = 0; sent < MAX_QUERY_BURST; sent++) await Promise.all([send(busy), busy.receive()]);
  await writeMessage(connection, QUERY);
  await send(busy);
  await Promise.all([send(neighbor), neighbor.receive()]);
  assert.equal(asked, MAX_QUERY_BURST + 1);
  await time.tick(MAX_QUERY_WAIT_MS);
  assert.deepEqual([...(await busy.receive())[0]], [...(await readMessage(connection))!]);
});

Deno.test("rule 8: a query with many records is ignored", () => {
  const record = [0, 0, 10, 0, 1, 0, 0, 0, 0, 0, 0];
  const query = (count: number) =>
    Uint8Array.of(...QUERY.with(11, count), ...Array(count).fill(record).flat());
  assert.equal(parseQuery(query(MAX_QUERY_RECORDS))?.name, "db");
  assert.equal(parseQuery(query(MAX_QUERY_RECORDS + 1)), undefined);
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

Deno.test("no other process can share the name server's port", async () => {
  await using server = start(() => undefined);
  const address = { transport: "udp", hostname: HOST, port: server.port, reuseAddress: true } as const;
  assert.throws(() => Deno.listenDatagram(address).close(), Deno.errors.AddrInUse);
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
