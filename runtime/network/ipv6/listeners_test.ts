import assert from "node:assert/strict";
import { Ipv6Listeners, type Listener, namespaceListeners, type Server } from "./listeners.ts";

const SERVER: Server = { address: "10.48.0.2", protocol: "tcp", containerPort: 80, count: 2 };
const on = (port: number, isIpv6: boolean): Listener => ({ protocol: "tcp", port, isIpv6 });

function bench() {
  const state = { sockets: [] as Listener[], looks: 0 };
  const listeners = new Ipv6Listeners(() => (state.looks++, Promise.resolve(state.sockets)));
  listeners.watch([SERVER], 0);
  return { state, listeners };
}

Deno.test("a server has IPv6 if each of its open ports has, also while it is away", async () => {
  const { state, listeners } = bench();
  const rows: [Listener[], boolean][] = [
    [[], false],
    [[on(80, false), on(80, true), on(82, false)], true],
    [[], true],
    [[on(80, true), on(81, false)], false],
    [[{ ...on(80, true), protocol: "udp" }], false],
  ];
  for (const [index, [sockets, expected]] of rows.entries()) {
    const before = listeners.has(SERVER);
    state.sockets = sockets;
    assert.equal(await listeners.check(index * 60_000), before !== expected);
    assert.equal(listeners.has(SERVER), expected, `row ${index}`);
  }
});

Deno.test("a server that does not change is looked at once a minute in the end", async () => {
  const { state, listeners } = bench();
  const looksUntil = async (fromMs: number, toMs: number) => {
    state.looks = 0;
    for (let nowMs = fromMs; nowMs < toMs; nowMs += 500) await listeners.check(nowMs);
    return state.looks;
  };
  assert.equal(await looksUntil(0, 2_000), 4);
  await looksUntil(2_000, 600_000);
  listeners.watch([SERVER], 600_000);
  assert.equal(await looksUntil(600_000, 1_200_000), 10);
});

Deno.test("a container whose sockets cannot be listed fails no other", () => {
  const sockets = { servers: () => assert.fail("too many"), hasAddress: () => true };
  assert.deepEqual(namespaceListeners(SERVER.address, [SERVER], { netnsPath: "", sockets }), []);
});

Deno.test("only sockets that the container's IPv6 address reaches count as IPv6", () => {
  const hosts = ["::", "fd3c:9a41:7be6::a30:2", "0.0.0.0", "10.48.0.2", "::1", "127.0.0.1"];
  const servers = () => hosts.map((host, port) => ({ protocol: "tcp" as const, host, port }));
  const list = (hasAddress: boolean) =>
    namespaceListeners(SERVER.address, [SERVER], {
      netnsPath: "",
      sockets: { servers, hasAddress: () => hasAddress },
    });
  assert.deepEqual(list(true), [on(0, true), on(1, true), on(2, false), on(3, false)]);
  assert.ok(list(false).every(({ isIpv6 }) => !isIpv6));
});
