import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, type Socket } from "node:net";
import { freePort } from "../../tests/support/free_port.ts";
import { until } from "../../tests/support/until.ts";
import { Endpoint } from "../endpoint.ts";
import { createSerf } from "../mod.ts";
import { KnownSources, MAX_KNOWN_SOURCES, MAX_SEND_QUEUE, SocketTransport } from "./socket_transport.ts";
import { MAX_SERVED_STREAMS } from "./driver.ts";

const LOOPBACK = { host: "127.0.0.1", port: 0 };

Deno.test("a socket transport binds UDP and TCP on one port, and names one in use", async () => {
  await using transport = SocketTransport.bind(LOOPBACK);
  assert.ok(transport.local.port > 0);
  const { port } = transport.local;
  assert.throws(
    () => SocketTransport.bind({ host: "127.0.0.1", port }),
    /Cannot listen for gossip on "127.0.0.1:/,
  );
});

Deno.test("members join over sockets, encrypted and with another advertised port", async () => {
  const keys = [crypto.getRandomValues(new Uint8Array(32))];
  await using a = await createSerf({ name: "a", bind: LOOPBACK, profile: "lan", keys });
  await using b = await createSerf({
    name: "b",
    bind: { host: "0.0.0.0", port: 0 },
    advertise: { host: "127.0.0.1" },
    keys,
  });
  assert.equal(await b.join([`127.0.0.1:${a.local.port}`]), 1);
  await until("a is joined", () => a.member("b")?.status === "alive");
  assert.deepEqual([a.member("b")?.host, a.member("b")?.port], ["127.0.0.1", b.local.port]);
});

Deno.test("IPv4 and IPv6 members join through a dual-stack socket", async () => {
  await using a = await createSerf({
    name: "a",
    bind: { host: "::", port: 0 },
    advertise: { host: "127.0.0.1" },
    profile: "lan",
  });
  await using b = await createSerf({ name: "b", bind: LOOPBACK, profile: "lan" });
  await b.join([`127.0.0.1:${a.local.port}`]);
  const { acks } = await a.reachability({ timeoutMs: 60_000 });
  assert.deepEqual(acks.sort(), ["a", "b"]);
});

Deno.test("invalid input on the stream port gets an error response", async () => {
  await using a = await createSerf({ name: "a", bind: LOOPBACK, profile: "lan" });
  const conn = await Deno.connect({ hostname: "127.0.0.1", port: a.local.port });
  await conn.write(new TextEncoder().encode("GET / HTTP/1.1\r\n\r\n"));
  const answer = new Uint8Array(1024);
  const length = await conn.read(answer);
  conn.close();
  assert.ok(length !== null && length > 0 && (answer[0] === 9 || answer[0] === 13));
  assert.equal(a.members().length, 1);
});

/** Timeout that no stream reaches while the test opens the others. */
const PATIENT = { tcpTimeoutMs: 600_000 };

/** Connects from an address of the loopback interface, and discards received data. */
async function connectFrom(localAddress: string, port: number): Promise<Socket> {
  const socket = connect({ host: "127.0.0.1", port, localAddress });
  await once(socket, "connect");
  return socket.on("error", () => {}).resume();
}

Deno.test("rule 8: a node joins although idle streams from its own address are at the limit", async () => {
  await using a = await createSerf({ name: "a", bind: LOOPBACK, profile: "wan", timing: PATIENT });
  const idle: Socket[] = [];
  for (let n = 0; n < MAX_SERVED_STREAMS; n++) idle.push(await connectFrom("127.0.0.1", a.local.port));
  await using b = await createSerf({ name: "b", bind: LOOPBACK, profile: "wan" });
  assert.equal(await b.join([`127.0.0.1:${a.local.port}`]), 1);
  assert.ok(a.core.memberlist.counters.streamsRefused > 0);
  for (const socket of idle) socket.destroy();
});

Deno.test("rule 8: packets beyond the send queue are dropped and counted", async () => {
  await using transport = SocketTransport.bind(LOOPBACK);
  const to = new Endpoint(new Uint8Array([127, 0, 0, 1]), transport.local.port);
  for (let n = 0; n < MAX_SEND_QUEUE + 5; n++) transport.send(to, new Uint8Array(1));
  assert.equal(transport.dropped, 5);
});

Deno.test("a join without a response names the reason for each address", async () => {
  await using a = await createSerf({ name: "a", bind: LOOPBACK, profile: "local" });
  const address = `127.0.0.1:${freePort()}`;
  await assert.rejects(
    () => a.join([address]),
    new RegExp(`Cannot join "${address}": ${address}: .*refused`, "i"),
  );
});

Deno.test("stopping a node rejects its joins and ends its queries with the responses so far", async () => {
  using silent = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const { port } = silent.addr as Deno.NetAddr;
  const a = await createSerf({ name: "a", bind: LOOPBACK, profile: "lan" });
  const join = a.join([`127.0.0.1:${port}`]);
  const query = a.query("ask", { requestAck: true, timeoutMs: 60_000 });
  const refused = assert.rejects(() => join, /this node is stopping/);
  const peer = await silent.accept();
  await a[Symbol.asyncDispose]();
  peer.close();
  await refused;
  assert.deepEqual((await query).acks, ["a"]);
});

Deno.test("rule 8: the cache of packet senders is bounded and never mixes them up", () => {
  const sources = new KnownSources();
  const first = sources.endpoint("10.0.0.1", 1)!;
  assert.equal(sources.endpoint("10.0.0.1", 1), first);
  for (let n = 0; n < 2 * MAX_KNOWN_SOURCES + 5; n++) {
    const [hostname, port] = [`10.1.${n >> 8}.${n & 255}`, 1 + n];
    assert.equal(sources.endpoint(hostname, port)!.toString(), `${hostname}:${port}`);
    assert.ok(sources.size <= MAX_KNOWN_SOURCES);
  }
  const again = sources.endpoint("10.0.0.1", 1)!;
  assert.notEqual(again, first);
  assert.equal(again.toString(), "10.0.0.1:1");
  assert.equal(sources.endpoint("no address", 1), undefined);
});
