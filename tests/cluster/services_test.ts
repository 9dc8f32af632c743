import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ApplicationSchema, AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { freePort } from "../support/free_port.ts";
import { until } from "../support/until.ts";
import { openProxy } from "../../agent/proxy/mod.ts";
import { RawConnection, recordingLog, TestUpstream } from "../../agent/proxy/testing/support.ts";
import { clientOf, startNodes, type TestNode } from "./nodes.ts";

/** Address of each node's proxy, and the network of its containers. */
const HOSTS = new Map([["n1", ["127.0.0.1", "127.0.8"]], ["n2", ["127.0.0.2", "127.0.9"]]]);
/** Maximum number of containers of a node in the test. */
const MAX_CONTAINERS = 4;

/** Deploys the application `shop` with two replicas of `web`, or another one. Returns the reason of a failure. */
async function deploy(
  node: TestNode,
  { name = "shop", imageRef, hostPort, port, published }: {
    name?: string;
    imageRef: string;
    hostPort: number;
    port: number;
    /** A further host port, which is not for HTTP. */
    published?: number;
  },
): Promise<string | undefined> {
  const health = { test: ["CMD", "true"] };
  const publish = published === undefined ? [] : [{ hostPort: published, port }];
  const template = {
    imageRef,
    publish,
    memory: 64,
    health,
    ports: { [hostPort]: port },
    ownPorts: [hostPort],
  };
  const application = create(ApplicationSchema, { name, services: [{ name: "web", replicas: 2, template }] });
  let problem: string | undefined;
  for await (const { event } of clientOf(node, AppService).deploy({ application })) {
    if (event.case === "outcome") problem = event.value.problem;
  }
  return problem;
}

/** Sends requests on one connection until `isOver`. Adds the containers that respond to `seen`, without repetitions in a row. */
async function load(
  hostname: string,
  port: number,
  isOver: () => boolean,
  seen: string[] = [],
): Promise<void> {
  using client = await RawConnection.open(port, hostname);
  while (!isOver()) {
    await client.send("GET / HTTP/1.1\r\nHost: any.test\r\n\r\n");
    const [, container] = /^HTTP\/1\.1 200 [^]*\r\n\r\n(.*);$/.exec(await client.until(/;$/))!;
    if (seen.at(-1) !== container) seen.push(container);
  }
}

/** Sends a line that is not HTTP on a new connection. Returns the container that responded. */
async function ping(hostname: string, port: number): Promise<string> {
  using client = await RawConnection.open(port, hostname);
  await client.send("ping\n");
  return (await client.until(/;$/)).slice(0, -1);
}

Deno.test("an update under load fails no request, and each node switches to the new replicas at once", async () => {
  await using stack = new AsyncDisposableStack();
  const proxies = new Map<string, Awaited<ReturnType<typeof openProxy>>>();
  for (const [name, [host]] of HOSTS) {
    proxies.set(name, stack.use(await openProxy({ bindHosts: [host], workers: 1, log: recordingLog() })));
  }
  const { nodes } = stack.use(
    await startNodes([...HOSTS.keys()], (name) => ({ parts: { proxy: proxies.get(name) } })),
  );
  const [n1, n2] = nodes;
  const port = freePort();
  for (const { name, engine } of nodes) {
    engine.network = HOSTS.get(name)![1];
    engine.onExec = withoutShell();
    for (let at = 2; at < 2 + MAX_CONTAINERS; at++) {
      const address = `${engine.network}.${at}`;
      stack.use(
        new TestUpstream(async (connection) => {
          for (;;) {
            const isPing = /^ping/.test(await connection.until(/^ping\n|\r\n\r\n/));
            const head = `HTTP/1.1 200 OK\r\nContent-Length: ${address.length + 1}\r\n\r\n`;
            await connection.send(`${isPing ? "" : head}${address};`);
          }
        }, { hostname: address, port }),
      );
    }
  }
  const containers = async (image: string) =>
    (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat()
      .filter((each) => each.image === image && each.status === "running").map(({ address }) => address);

  const hostPort = freePort(), published = freePort();
  assert.equal(await deploy(n1, { imageRef: "web:1", hostPort, port, published }), "");
  const old = await containers("web:1");
  assert.equal(old.length, 2);
  for (const [host] of HOSTS.values()) {
    await until(
      `${host} knows the service`,
      () => load(host, hostPort, () => true).then(() => true, () => false),
    );
  }
  const pinged = async (port: number, replicas: typeof old) => {
    for (const [host, network] of HOSTS.values()) {
      const own = replicas.find((address) => address!.startsWith(network));
      await until(
        "the published port leads to the node's own replica",
        async () => await ping(host, port).catch(() => "") === own,
      );
    }
  };
  await pinged(published, old);
  let isOver = false;
  const clients = [...HOSTS.values()].map(([host]) => ({ host, seen: [] as string[] }));
  const loads = Promise.all(clients.map(({ host, seen }) => load(host, hostPort, () => isOver, seen)));
  const reached = (replicas: typeof old) =>
    until(
      `each client has reached ${replicas.join(" and ")}`,
      () => clients.every(({ seen }) => replicas.every((address) => seen.includes(address!))),
    );
  await reached(old);
  assert.equal(await deploy(n2, { imageRef: "web:2", hostPort, port, published }), "");
  const next = await containers("web:2");
  await until("the old replicas are stopped", async () => (await containers("web:1")).length === 0);
  await reached(next);
  isOver = true;
  await loads;
  for (const { seen } of clients) {
    const switched = seen.findIndex((container) => next.includes(container));
    assert.deepEqual(new Set(seen.slice(0, switched)), new Set(old));
    assert.deepEqual(new Set(seen.slice(switched)), new Set(next));
  }

  await pinged(published, next);

  // An update can turn a published port into one for HTTP, and the reverse.
  assert.equal(await deploy(n1, { imageRef: "web:3", hostPort: published, port, published: hostPort }), "");
  await pinged(hostPort, await containers("web:3"));
  for (const [host] of HOSTS.values()) await assert.rejects(ping(host, published), /400 Bad Request/);

  const taken = new RegExp(`port "${hostPort}" belongs to application "shop"; choose another port$`);
  await assert.rejects(deploy(n1, { name: "blog", imageRef: "web:1", hostPort, port }), taken);
  const request = create(VmSpawnRequestSchema, {
    imageRef: "web:1",
    memory: 64,
    ports: { [hostPort]: port },
  });
  await assert.rejects(n2.running.calls.spawn(request), taken);
});
