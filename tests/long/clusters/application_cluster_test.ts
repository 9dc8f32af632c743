import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { postgresImage } from "../../support/postgres.ts";
import { redisImage, shopImage } from "../../support/shop.ts";
import { findOn, LiveCluster } from "../../e2e/support/live_cluster.ts";
import { restoreTill } from "./till.ts";

const SHOP = "test/shop:1", REDIS = "test/redis:7", POSTGRES = "test/postgres:15";
/** Pause between the orders during a move, milliseconds. */
const ORDER_PAUSE_MS = 100;

/** Python programs that return datagrams to their senders, and that send one to the first. */
const ECHO = `import socket
s = socket.socket(type=socket.SOCK_DGRAM)
s.bind(("", 7000))
while True: s.sendto(*s.recvfrom(99))`;
const ASK = `import socket
s = socket.socket(type=socket.SOCK_DGRAM)
s.settimeout(20)
s.sendto(b"over UDP", ("echo", 7000))
print(s.recvfrom(99)[0].decode())`;

Deno.test("an application on three nodes finds its services by name, and loses no order while each moves", async (t) => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan"] });
  const [n1, n2, n3] = cluster.agents;
  await Promise.all([
    n1.load(await postgresImage(), POSTGRES),
    n2.load(await redisImage(), REDIS),
    n3.load(await shopImage(), SHOP),
  ]);
  const spawn = (name: string, node: string, ...flags: string[]) =>
    n1.spawn("--name", name, "--node", node, "--network", "shop", "--mem", "256", "--image-ref", ...flags);
  await Promise.all([
    spawn("db", "n1", POSTGRES, "--volume", "db:/var/lib/postgresql/data"),
    spawn("cache", "n2", REDIS, "--volume", "cache:/data"),
    spawn("echo", "n1", SHOP, "--entrypoint", "/usr/bin/python3", "--", "-c", ECHO),
    spawn("web", "n3", SHOP, "--ports", "8080:8080"),
  ]);

  /** Calls the application through n1. Returns status and text. */
  const request = async (method: string, path = "") => {
    const headers = { host: "web.example.com" };
    const { status, text } = await n1.request({ port: 8080, method, path: `/${path}`, headers });
    return `${text}${status}`;
  };
  let orders = 0;
  const order = () =>
    cluster.until(`order ${orders + 1} is stored`, async () => {
      const isStored = await request("POST", String(orders + 1)) === "201";
      if (isStored) orders++;
      return isStored;
    });
  const isComplete = () =>
    cluster.until("every order is there", async () => await request("GET") === `${orders} ${orders}200`);
  await order();
  await isComplete();

  // No order needs it, and a datagram is lost before it listens and both nodes have its rules.
  const ask = ["exec", "web", "/usr/bin/python3", "-c", ASK];
  await cluster.until("echo is reachable", async () => (await n2.cli(ask)).code === 0);
  assert.equal(await n2.ok(...ask), "over UDP\n");

  for (const [name, node] of [["db", "n2"], ["cache", "n3"], ["web", "n1"]]) {
    let isOver = false;
    const moved = n2.ok("move", name, "--to", node, "--min-uptime", "1s").finally(() => isOver = true);
    moved.catch(() => {}); // awaited below
    for (; !isOver; await setTimeout(ORDER_PAUSE_MS)) await order();
    await moved;
    await order();
    const id = (await n2.list()).find((workload) => workload.name === name)!.id as string;
    await cluster.until("it runs there", async () => (await findOn(n1, id))?.node === node);
    await isComplete();
  }

  await t.step("an application is restored to one moment, also if an agent dies half-way", async () => {
    await restoreTill(cluster, POSTGRES);
  });
});
