import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { until } from "../../../tests/support/until.ts";
import { Deadlines } from "../io/deadlines.ts";
import {
  DATAGRAM_IDLE_MS,
  type Datagrams,
  DatagramSender,
  exchangeDatagrams,
  MAX_PENDING_BYTES,
  PENDING_OVERHEAD_BYTES,
  WorkloadDatagrams,
} from "./datagrams.ts";
import { MAX_UDP_CLIENTS, UdpPort } from "./udp_ports.ts";

Deno.test("rule 8: empty datagrams for a slow link are limited too", async () => {
  const sizes: number[] = [];
  const sender = new DatagramSender({ send: (datagram) => Promise.resolve(sizes.push(datagram.length)) });
  const to = { transport: "udp", hostname: "127.0.0.1", port: 7 } as const;
  const accepted = MAX_PENDING_BYTES / PENDING_OVERHEAD_BYTES;
  for (let i = 0; i < 2 * accepted; i++) sender.send(new Uint8Array(), to);
  await until("the link is free", () => sizes.length >= accepted);
  sender.send(Uint8Array.of(1), to);
  await until("a later datagram is sent", () => sizes.at(-1) === 1);
  assert.equal(sizes.length, accepted + 1);
});

Deno.test("rule 8: datagrams for a slow link are limited, and keep their order", async () => {
  using time = new FakeTime();
  const sent: number[] = [];
  const send = async (datagram: Uint8Array) => {
    // The earlier datagrams are delayed most.
    await new Promise((resolve) => setTimeout(resolve, 10 - datagram[0]));
    return sent.push(datagram[0]);
  };
  const sender = new DatagramSender({ send });
  const to = { transport: "udp", hostname: "127.0.0.1", port: 7 } as const;
  for (let i = 0; i < 10; i++) sender.send(new Uint8Array(50_000).fill(i), to);
  const accepted = Math.floor(MAX_PENDING_BYTES / 50_000);
  await time.tick(100);
  assert.equal(sent.length, accepted);
  sender.send(Uint8Array.of(9), to);
  await time.tick(100);
  assert.deepEqual(sent, [0, 1, 2, 3, 4, 9]);
});

Deno.test("a workload's datagram stays whole while later ones arrive", async () => {
  const workload = Deno.listenDatagram({ transport: "udp", hostname: "127.0.0.1", port: 0 });
  const relay = new WorkloadDatagrams(workload.addr as Deno.NetAddr);
  relay.send(Uint8Array.of(0));
  const [, from] = await workload.receive();
  const datagrams: (Uint8Array | undefined)[] = [];
  for (const content of [1, 2]) {
    await workload.send(Uint8Array.of(content), from);
    datagrams.push(await relay.receive());
  }
  assert.deepEqual(datagrams, [Uint8Array.of(1), Uint8Array.of(2)]);
  relay.close();
  workload.close();
});

Deno.test("a relay of datagrams ends a minute after the last one", async () => {
  let nowMs = 0;
  const deadlines = new Deadlines({ sweepMs: 1_000, now: () => nowMs });
  deadlines.stop(); // the test calls sweep() itself
  const peer = Deno.listenDatagram({ transport: "udp", hostname: "127.0.0.1", port: 0 });
  const [client, workload] = [0, 1].map(() => new WorkloadDatagrams(peer.addr as Deno.NetAddr));
  client.send(Uint8Array.of(0));
  const [, clientAddress] = await peer.receive();
  const relay = exchangeDatagrams(client, workload, {
    deadlines,
    onBytes: () => received++,
  });
  let received = 0, isOver = false;
  relay.then(() => isOver = true);
  const pass = async (ms: number) => {
    for (const endMs = nowMs + ms; nowMs < endMs;) {
      nowMs += 1_000;
      deadlines.sweep();
    }
    await new Promise((resolve) => setTimeout(resolve, 0));
  };
  await pass(DATAGRAM_IDLE_MS - 1_000);
  await peer.send(Uint8Array.of(1), clientAddress);
  await until("the datagram is relayed", () => received === 1);
  await pass(DATAGRAM_IDLE_MS - 1_000);
  assert.equal(isOver, false);
  await pass(3_000);
  await relay;
  peer.close();
});

Deno.test("rule 8: the clients of a UDP port are limited, and the oldest is evicted", async () => {
  const clients: Datagrams[] = [], sockets: Deno.DatagramConn[] = [];
  const address = { hostname: "127.0.0.1", port: 0 };
  let arrived = Promise.withResolvers<Datagrams>();
  const port = new UdpPort(address, (client) => arrived.resolve(client));
  const to = { transport: "udp", hostname: "127.0.0.1", port: port.port } as const;
  for (let i = 0; i <= MAX_UDP_CLIENTS; i++) {
    sockets.push(Deno.listenDatagram({ transport: "udp", ...address }));
    await sockets[i].send(Uint8Array.of(i), to);
    clients.push(await arrived.promise);
    arrived = Promise.withResolvers();
  }
  assert.deepEqual(await clients[0].receive(), undefined);
  assert.deepEqual(await clients[1].receive(), Uint8Array.of(1));
  await port.close();
  for (const socket of sockets) socket.close();
});
