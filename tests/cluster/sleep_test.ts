import assert from "node:assert/strict";
import { seededRandom } from "../../gossip/random.ts";
import { freePort } from "../support/free_port.ts";
import { until } from "../support/until.ts";
import { openProxy } from "../../agent/proxy/mod.ts";
import { RawConnection, recordingLog, TestUpstream } from "../../agent/proxy/testing/support.ts";
import { startNodes } from "./nodes.ts";

/** Address of each node's proxy, and the network of its containers. */
const HOSTS = new Map([["n1", ["127.0.0.1", "127.0.10"]], ["n2", ["127.0.0.2", "127.0.11"]]]);
const WORKLOADS = 4;
const ROUNDS = 3;
const REQUESTS = 40;

Deno.test("workloads sleep and wake at random, and each request through any node is answered once", async () => {
  await using stack = new AsyncDisposableStack();
  const proxies = new Map<string, Awaited<ReturnType<typeof openProxy>>>();
  for (const [name, [host]] of HOSTS) {
    proxies.set(name, stack.use(await openProxy({ bindHosts: [host], workers: 1, log: recordingLog() })));
  }
  const { nodes } = stack.use(
    await startNodes([...HOSTS.keys()], (name) => ({ parts: { proxy: proxies.get(name) } })),
  );
  const port = freePort();
  /** Requests that a running container has received, and those that arrived while it did not run. */
  const received: string[] = [], lost: string[] = [];
  for (const { name, engine } of nodes) {
    engine.network = HOSTS.get(name)![1];
    for (let at = 2; at < 2 + WORKLOADS; at++) {
      const hostname = `${engine.network}.${at}`;
      const serve = async (connection: RawConnection) => {
        for (;;) {
          const [, request] = /^POST \/(\w+) /.exec(await connection.until(/\r\n\r\n/))!;
          const container = (await engine.list()).find(({ address }) => address === hostname);
          (container?.status === "running" ? received : lost).push(request);
          await connection.send(`HTTP/1.1 200 OK\r\nContent-Length: ${request.length}\r\n\r\n${request}`);
        }
      };
      stack.use(new TestUpstream(serve, { hostname, port }));
    }
  }
  const names = Array.from({ length: WORKLOADS }, (_, i) => `sleeper-${i}`);
  for (const [i, name] of names.entries()) {
    const request = { imageRef: "web:1", name, ports: { [port]: port }, memory: 64, sleepAfterMs: 1000 };
    const node = nodes[i % nodes.length].name;
    await nodes[0].call("cluster.services.api.ClusterService/Spawn", { ...request, node });
  }
  const sleeping = async () => {
    const containers = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
    return containers.filter(({ status }) => status !== "running").length;
  };
  const { int } = seededRandom(17);
  const sent: string[] = [];
  const ask = async () => {
    const request = `r${sent.length}`;
    sent.push(request);
    const [hostname] = [...HOSTS.values()][int(HOSTS.size)];
    const host = names[int(WORKLOADS)];
    using client = await RawConnection.open(port, hostname);
    await client.send(
      `POST /${request} HTTP/1.1\r\nHost: ${host}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n`,
    );
    assert.match(await client.rest(), new RegExp(`^HTTP/1\\.1 200 [^]*\r\n\r\n${request}$`));
  };
  for (let round = 0; round < ROUNDS; round++) {
    const asleep = 1 + int(WORKLOADS);
    await until(`${asleep} workloads sleep`, async () => await sleeping() >= asleep);
    await Promise.all(Array.from({ length: REQUESTS }, ask));
  }
  assert.deepEqual(lost, []);
  assert.deepEqual(received.sort(), sent.sort());
});
