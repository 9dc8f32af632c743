/** `make test-long NAME=rabbitmq`: Debian's RabbitMQ, from a Compose file without a word for Hypercore, on a mirrored volume of three nodes. */
import assert from "node:assert/strict";
import { globSync } from "node:fs";
import { debianLayer } from "../support/debian_layer.ts";
import { TestDocker } from "../support/docker.ts";
import type { TestHost } from "../support/host.ts";
import { busyboxImage } from "../support/images.ts";
import { TestLan } from "../support/lan.ts";
import { until } from "../support/until.ts";
import { DockerProject } from "../e2e/support/docker_project.ts";
import { listOn, LiveCluster, step } from "../e2e/support/live_cluster.ts";
import { untilInSync } from "../e2e/support/mirrored_volumes.ts";

/** Long enough for a rollout or a move on a busy machine, milliseconds. */
const LONG_MS = 900_000;
const SLOW_LINK = ["tbf", "rate", "50mbit", "burst", "256k", "latency", "20ms"];

/** It sets no host name, although RabbitMQ names the folder of its queues after that. */
const composeFile = (version: string) => `
services:
  rabbitmq:
    image: test/rabbitmq:${version}
    restart: unless-stopped
    environment: { RABBITMQ_DEFAULT_USER: shop, RABBITMQ_DEFAULT_PASS: example }
    ports: ["5672:5672"]
    volumes: ["data:/var/lib/rabbitmq"]
    healthcheck: { test: "nc 127.0.0.1 5672 </dev/null", interval: 5s, start_period: 5m }
volumes:
  data:
`;

/**
 * `publish PREFIX BYTES` sends persistent messages to a classic and a quorum queue in turns, through any node that answers, and prints
 * the name of each that is confirmed. `read` prints the names of the intact messages, and leaves them in their queues.
 */
const CLIENT = `
import hashlib, itertools, sys, time, pika
QUEUES = ["classic", "quorum"]
def connect():
    for host in itertools.cycle(${JSON.stringify([0, 1, 2].map((i) => TestLan.address(i)))}):
        try:
            url = f"amqp://shop:example@{host}?heartbeat=10&socket_timeout=2"
            channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
            channel.confirm_delivery()
            for queue in QUEUES: channel.queue_declare(queue, durable=True, arguments={"x-queue-type": queue})
            return channel
        except (pika.exceptions.AMQPError, pika.adapters.utils.connection_workflow.AMQPConnectorException):
            time.sleep(0.5)
def body(name):
    return hashlib.shake_128(name.encode()).digest(int(name.split("-")[1]))
def send(queue, name):
    channel.basic_publish("", queue, body(name), pika.BasicProperties(delivery_mode=2, message_id=name), mandatory=True)
channel = connect()
if sys.argv[1] == "publish":
    for n in itertools.count():
        name = f"{sys.argv[2]}-{sys.argv[3]}-{n}"
        try:
            send(QUEUES[n % 2], name)
            print(name, flush=True)
            time.sleep(0.05)
        except pika.exceptions.AMQPError:
            channel = connect()
for queue in QUEUES:
    last = f"last-1-{time.time_ns()}"
    send(queue, last)
    channel.basic_qos(prefetch_count=65535)
    for _, properties, content in channel.consume(queue):
        if properties.message_id == last: break
        if content == body(properties.message_id): print(properties.message_id)
    channel.cancel()
channel.connection.close()
`;

Deno.test("RabbitMQ keeps every confirmed durable message", async (t) => {
  await using cluster = await LiveCluster.start(3, {
    flags: ["--profile", "lan"],
    isUrgent: true,
    spareHosts: 1,
  });
  let [via] = cluster.agents;
  const outside = cluster.lan.hosts[3], dir = `${via.dir}/shop`;
  const run = async (...args: string[]) => {
    const { code, out, err } = await via.cli(args, { deadlineMs: LONG_MS });
    assert.equal(code, 0, `${out}\n${err}\n${await cluster.logs()}`);
    console.log(`${out}\n${err}`.trim());
  };
  const deploy = async (version: string) => {
    await Deno.writeTextFile(`${dir}/compose.yaml`, composeFile(version));
    await run("up", "-f", `${dir}/compose.yaml`, "--copies", "2", "--min-copies", "1");
  };
  const inSync = () => untilInSync(cluster, { name: "shop_data", count: 2, via });
  const broker = async () => (await listOn(via)).find(({ status }) => status === "running")!;
  const confirmed: string[] = [];
  let round = 0;
  /** Makes a change while a client publishes messages of this size, before, during and after it. */
  const keepsMessages = async (change: () => Promise<void>, { bytes = 5_000 } = {}) => {
    {
      await using publisher = new Publisher(outside, { prefix: `round${++round}`, bytes, confirmed });
      await publisher.confirms(100);
      await change();
      await publisher.confirms(20);
    }
    const { success, stdout } = await client(outside, ["read"]).output();
    assert(success);
    const stored = new Set(new TextDecoder().decode(stdout).split("\n"));
    const lost = confirmed.filter((name) => !stored.has(name));
    assert.equal(lost.length, 0, `${lost.length} of ${confirmed.length} messages are lost, first ${lost[0]}`);
    console.log(`all ${confirmed.length} confirmed messages are there`);
  };

  await step(t, "it moves in from Docker, with two copies", async () => {
    const layer = await rabbitLayer();
    await using docker = await TestDocker.start(via.host);
    await docker.load(imageOf(layer, "1"), "test/rabbitmq:1");
    await via.load(imageOf(layer, "2"), "test/rabbitmq:2");
    const shop = await DockerProject.create("shop", {
      agent: via,
      docker,
      files: { "compose.yaml": composeFile("1") },
    });
    await shop.compose("up", "--detach");
    await keepsMessages(async () => {
      const { code, err } = await shop.hypercore([
        "up",
        "--from-docker",
        "--copies",
        "2",
        "--min-copies",
        "1",
        "--yes",
      ], {
        deadlineMs: LONG_MS,
      });
      assert.equal(code, 0, err);
    });
    await inSync();
  });

  await step(t, "a restart", async () => {
    const before = await broker();
    await keepsMessages(() => run("restart", "shop"));
    const { id, restarts } = await broker();
    assert.deepEqual([id, restarts], [before.id, before.restarts + 1]);
  });

  await step(t, "an update", async () => {
    await keepsMessages(() => deploy("2"));
    assert.equal(await via.ok("exec", "shop/rabbitmq", "cat", "/www/index.html"), "2");
  });

  await step(t, "a move over 50 Mbit/s", async () => {
    const [, mirror] = await inSync();
    const shape = async (verb: string, ...link: string[]) => {
      for (const { host } of cluster.agents) {
        await host.run("tc", "qdisc", verb, "dev", "lan0", "root", ...link);
      }
    };
    await shape("add", ...SLOW_LINK);
    await keepsMessages(async () => {
      await run("move", "shop/rabbitmq", "--to", mirror.name);
      await shape("del");
    }, { bytes: 500_000 });
    assert.equal((await broker()).node, mirror.name);
  });

  await step(t, "down and up", () =>
    keepsMessages(async () => {
      await run("down", "shop");
      await deploy("2");
    }));

  await step(t, "the death of its node", () =>
    keepsMessages(async () => {
      const [primary, mirror] = await inSync();
      via = mirror;
      await cluster.lan.unplug([cluster.agents.indexOf(primary)]);
      await primary.killMachine();
      await cluster.until(
        "it runs on the other copy",
        async () =>
          (await listOn(via)).some(({ node, status }) => node === mirror.name && status === "running"),
      );
    }));
});

/** A client that publishes until it is disposed, and then adds the names of its confirmed messages to `confirmed`. */
class Publisher implements AsyncDisposable {
  readonly #process: Deno.ChildProcess;
  readonly #reading: Promise<void>;
  #output = "";

  constructor(
    host: TestHost,
    { prefix, bytes, confirmed }: { prefix: string; bytes: number; confirmed: string[] },
  ) {
    this.#process = client(host, ["publish", prefix, `${bytes}`]);
    this.#reading = this.#process.stdout.pipeThrough(new TextDecoderStream()).pipeTo(
      new WritableStream({
        write: (text) => void (this.#output += text),
        close: () => void confirmed.push(...this.#names),
      }),
    );
  }

  get #names(): string[] {
    return this.#output.split("\n").slice(0, -1);
  }

  /** Waits for `count` further confirmations. */
  async confirms(count: number): Promise<void> {
    const wanted = this.#names.length + count;
    await until(`${count} messages are confirmed`, () => this.#names.length >= wanted, LONG_MS);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#process[Symbol.asyncDispose]();
    await this.#reading;
  }
}

function client(host: TestHost, args: readonly string[]): Deno.ChildProcess {
  const command = [`${2 * LONG_MS / 1000}`, "/usr/bin/python3", "-c", CLIENT, ...args];
  return host.spawn("timeout", command, { stdout: "piped", stderr: "inherit" });
}

function rabbitLayer(): Promise<Uint8Array<ArrayBuffer>> {
  return debianLayer({
    programs: globSync([
      "/usr/lib/erlang/erts-*/bin/{beam.smp,epmd}",
      "/usr/lib/erlang/lib/crypto-*/priv/lib/crypto.so",
    ]),
    files: ["/usr/lib/erlang", "/usr/lib/rabbitmq/lib"],
  });
}

/** Returns an image that declares its data folder as a volume, and has its version in /www/index.html. */
function imageOf(layer: Uint8Array<ArrayBuffer>, version: string) {
  const [scripts] = globSync("/usr/lib/rabbitmq/lib/*/sbin");
  const owned = { dir: true, uid: 1000, gid: 1000 } as const;
  return busyboxImage({
    text: version,
    compression: "none",
    layers: [layer, { "var/lib/rabbitmq": owned, "var/log/rabbitmq": owned }],
    config: {
      Cmd: ["rabbitmq-server"],
      User: "app",
      Env: [`PATH=${scripts}:/usr/lib/erlang/bin:/bin`, "HOME=/var/lib/rabbitmq", "RABBITMQ_LOGS=-"],
      ExposedPorts: { "5672/tcp": {} },
      Volumes: { "/var/lib/rabbitmq": {} },
    },
  });
}
