/** `make test-long NAME=quorums`: etcd and Redis with Sentinels from Debian's packages, deployed from Compose files to three nodes. */
import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { debianLayer } from "../support/debian_layer.ts";
import { busyboxImage } from "../support/images.ts";
import { until } from "../support/until.ts";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { type ListedWorkload, listOn, LiveCluster, step } from "../e2e/support/live_cluster.ts";

/** Long enough for a rollout or a drain on a busy machine, milliseconds. */
const LONG_MS = 600_000;
const NUMBERS = [1, 2, 3];

const numbered = (service: (n: number) => string) => NUMBERS.map(service).join("");

/** The client prints `confirmed KEY UPTIME` or `failed KEY UPTIME`. It retries, because a member that stops drops its requests. */
const etcdFile = (image: string) => `
services:${
  numbered((n) => `
  etcd${n}:
    image: ${image}
    command: >
      etcd --name etcd${n} --data-dir /data
      --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://etcd${n}:2380
      --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://etcd${n}:2379
      --initial-cluster etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
    volumes: ["data${n}:/data"]
    healthcheck: { test: [CMD, etcdctl, endpoint, health], interval: 3s, start_period: 1m }`)
}
  client:
    image: test/etcd:1
    init: true
    depends_on: { ${numbered((n) => `etcd${n}: { condition: service_healthy }, `)} }
    command:
      - sh
      - -c
      - |
        put() { etcdctl --endpoints etcd1:2379,etcd2:2379,etcd3:2379 put key$$n written >/dev/null; }
        while sleep 0.1; do
          n=$$((n + 1))
          if put || put || put; then result=confirmed; else result=failed; fi
          echo $$result key$$n $$(cat /proc/uptime)
        done
volumes: { data1: {}, data2: {}, data3: {} }
`;

/** The Sentinels know redis1 by name, so it announces that name once it is a replica. They find the others at their own addresses. */
const REDIS_FILE = `
services:${
  numbered((n) => `
  redis${n}:
    image: test/redis:1
    command: redis-server --protected-mode no --dir /data --appendonly yes ${
      n > 1 ? "--replicaof redis1 6379" : "--replica-announce-ip redis1 --replica-priority 1"
    }
    volumes: ["redis${n}:/data"]
    healthcheck: { test: [CMD, redis-cli, ping], interval: 3s }
  sentinel${n}:
    image: test/redis:1
    command: sh -c "cp -n /sentinel.conf /data; chmod u+w /data/sentinel.conf; exec redis-server /data/sentinel.conf --sentinel"
    configs: [sentinel.conf]
    volumes: ["sentinel${n}:/data"]
    depends_on: [redis1]
    healthcheck: { test: [CMD, redis-cli, -p, "26379", ping], interval: 3s }`)
}
  client:
    image: test/redis:1
    deploy: { replicas: 3 }
volumes: { ${numbered((n) => `redis${n}: {}, sentinel${n}: {}, `)} }
configs:
  sentinel.conf:
    content: |
      sentinel resolve-hostnames yes
      sentinel monitor main redis1 6379 2
      sentinel down-after-milliseconds main 5000
      sentinel failover-timeout main 15000
`;

/** Another application with the same names, and an independent Redis on each node. */
const OTHER_FILE = `
services:${
  numbered((n) => `
  redis${n}:
    image: test/redis:1
    command: redis-server --protected-mode no
    healthcheck: { test: [CMD, redis-cli, ping], interval: 3s }`)
}
`;

Deno.test("etcd keeps its quorum and its writes through updates and a drain", async (t) => {
  await using cluster = await LiveCluster.start(3);
  const [n1] = cluster.agents;
  const members = () => replicas(n1, "kv/etcd");
  const writes = async () =>
    Array.from(
      (await n1.ok("logs", "kv/client")).matchAll(/(confirmed|failed) (key\d+) ([\d.]+)/g),
      ([, result, key, seconds]) => ({ result, key, seconds: Number(seconds) }),
    );
  const keepsQuorum = async (change: () => Promise<unknown>) => {
    const before = (await writes()).length;
    let [least, isOver] = [Infinity, false];
    const watch = async () => {
      for (; !isOver; await setTimeout(100)) {
        const healthy = (await members()).filter(({ status, health }) =>
          status === "running" && health === "healthy"
        );
        least = Math.min(least, new Set(healthy.map(({ name }) => name)).size);
      }
    };
    await Promise.all([watch(), change().finally(() => isOver = true)]);
    assert.ok(least >= 2, `${least} members were healthy`);
    const after = (await writes()).length;
    await until("the client writes on", async () => (await writes()).length > after);
    const all = await writes();
    assert.deepEqual(all.filter(({ result }) => result !== "confirmed"), []);
    for (const n of NUMBERS) {
      const keys = await n1.ok("exec", `kv/etcd${n}`, "etcdctl", "get", "--prefix", "--keys-only", "key");
      const stored = new Set(keys.split("\n"));
      assert.deepEqual(all.filter(({ key }) => !stored.has(key)), []);
    }
    const pauses = all.slice(before).map(({ seconds }, at) => seconds - all[before + at - 1].seconds);
    console.log(`${pauses.length} writes, at most ${Math.max(...pauses).toFixed(1)} s apart`);
  };

  await step(t, "its members start together, each on a node", async () => {
    const layer = await debianLayer({ programs: ["/usr/bin/etcd", "/usr/bin/etcdctl"] });
    for (const version of ["1", "2"]) await n1.load(imageOf(layer, version), `test/etcd:${version}`);
    await deploy(n1, "kv", etcdFile("test/etcd:1"));
    assert.deepEqual(nodesOf(await members()), ["n1", "n2", "n3"]);
    await until("the client writes", async () => (await writes()).length > 0);
  });

  await step(t, "an update of the image", async () => {
    await keepsQuorum(() => deploy(n1, "kv", etcdFile("test/etcd:2")));
    for (const n of NUMBERS) assert.equal(await n1.ok("exec", `kv/etcd${n}`, "cat", "/www/index.html"), "2");
  });

  await step(t, "an update that fails at the last member, and its rollback", () =>
    keepsQuorum(async () => {
      const isWhole = async () => (await members()).filter(({ health }) => health === "healthy").length === 3;
      const versions = () =>
        Promise.all(NUMBERS.map((n) => n1.ok("exec", `kv/etcd${n}`, "cat", "/www/index.html")));
      const broken = etcdFile("test/etcd:1").replace("--name etcd3", "--no-such-flag")
        // The last member keeps its image, so that it is rolled back.
        .replace(
          "  etcd3:\n    image: test/etcd:1",
          "  etcd3:\n    image: test/etcd:2\n    depends_on: [etcd1, etcd2]",
        );
      await assert.rejects(
        deploy(n1, "kv", broken),
        /replica 1 of "etcd3".*"etcd1" and "etcd2" is left running/,
      );
      await cluster.until("the last member is back", isWhole);
      assert.deepEqual(await versions(), ["1", "1", "2"]);
      await run(n1, ["rollback", "kv"]);
      await cluster.until("the old members are back", isWhole);
      assert.deepEqual(await versions(), ["2", "2", "2"]);
    }));

  await step(t, "the drain of two nodes at once", async () => {
    const [{ node }] = await replicas(n1, "kv/client");
    const others = cluster.agents.filter(({ name }) => name !== node);
    for (const { name } of others) await n1.ok("node", "cordon", name);
    await keepsQuorum(() => Promise.all(others.map((agent) => run(agent, ["node", "drain", agent.name]))));
    assert.deepEqual(nodesOf(await members()), [node, node, node]);
  });
});

Deno.test("Redis with three Sentinels fails over, and leaves another application alone", async (t) => {
  await using cluster = await LiveCluster.start(3);
  let alive = cluster.agents;
  const living = async (prefix: string) =>
    (await replicas(alive[0], prefix)).filter(({ node, status }) =>
      status === "running" && alive.some(({ name }) => name === node)
    );
  let lastAnswer = "";
  const shell = async ({ id }: ListedWorkload, script: string) => {
    const { out, err } = await alive[0].cli(["exec", id, "timeout", "20", "sh", "-c", script]);
    lastAnswer = out + err;
    return out.trim();
  };
  const answers = (from: ListedWorkload, script: string, expected: RegExp) =>
    until(
      () => `${from.name} gets ${expected} for ${script}: ${lastAnswer}`,
      async () => expected.test(await shell(from, script)),
    );
  const keys: string[] = [];
  /** Lets a client on each node write to the primary that a Sentinel of another node names, and read all earlier keys. */
  const clientsWrite = async (copies: number) => {
    const sentinels = await living("cache/sentinel");
    for (const client of await living("cache/client")) {
      const [sentinel] = /sentinel\d/.exec(sentinels.find(({ node }) => node !== client.node)!.name)!;
      const primary =
        `redis-cli -h $(redis-cli -h ${sentinel} -p 26379 sentinel get-master-addr-by-name main | head -n 1)`;
      const key = `key${keys.length}`;
      await answers(
        client,
        `printf 'set ${key} 1\\nwait ${copies} 3000\\n' | ${primary}`,
        RegExp(`^OK\n${copies}$`),
      );
      keys.push(key);
      assert.equal(await shell(client, `${primary} exists ${keys.join(" ")}`), `${keys.length}`);
    }
  };
  /** Waits until each Sentinel reaches the others, and two replicas that follow the primary. */
  const isWatched = async () => {
    for (const sentinel of await living("cache/sentinel")) {
      await answers(sentinel, "redis-cli -p 26379 sentinel ckquorum main", /^OK 3 usable/);
      await answers(
        sentinel,
        "redis-cli -p 26379 sentinel replicas main",
        /(flags\nslave\n[^]*?status\nok[^]*){2}/,
      );
    }
  };
  const primary = async () => {
    const servers = await living("cache/redis");
    const roles = await Promise.all(servers.map((server) => shell(server, "redis-cli role")));
    const found = servers.filter((_, at) => roles[at].startsWith("master"));
    assert.equal(found.length, 1, `${roles}`);
    return found[0];
  };
  const otherIsUntouched = async () => {
    const servers = await living("other/redis");
    assert.ok(servers.length >= alive.length);
    for (const server of servers) {
      const info = await shell(server, "redis-cli info all");
      assert.match(info, /role:master\s+connected_slaves:0/);
      assert.doesNotMatch(info, /cmdstat_(?!ping|info)/);
    }
  };

  await step(t, "each node gets one Redis and one Sentinel, which find each other", async () => {
    const layer = await debianLayer({ programs: ["/usr/bin/redis-server", "/usr/bin/redis-cli"] });
    await alive[0].load(imageOf(layer, "1"), "test/redis:1");
    await deploy(alive[0], "other", OTHER_FILE);
    await deploy(alive[0], "cache", REDIS_FILE);
    for (const prefix of ["cache/redis", "cache/sentinel", "cache/client", "other/redis"]) {
      assert.deepEqual(nodesOf(await living(prefix)), ["n1", "n2", "n3"], prefix);
    }
    await isWatched();
    await clientsWrite(2);
    assert.equal((await primary()).name, "cache/redis1.1");
  });

  await step(t, "replicas and Sentinels find each other again after an update", async () => {
    await deploy(alive[0], "cache", REDIS_FILE.replaceAll(/--replicaof|--sentinel/g, "--loglevel notice $&"));
    await isWatched();
    await clientsWrite(2);
  });

  await step(t, "a replica takes over from a stopped primary", async () => {
    await run(alive[0], ["scale", "cache/redis1=0"]);
    await cluster.until("it has stopped", async () => (await replicas(alive[0], "cache/redis")).length === 2);
    await clientsWrite(1);
    await primary();
    await otherIsUntouched();
  });

  await step(t, "the former primary returns as a replica", async () => {
    await run(alive[0], ["scale", "cache/redis1=1"]);
    await isWatched();
    await clientsWrite(2);
    assert.notEqual((await primary()).name, "cache/redis1.1");
  });

  await step(t, "a replica takes over from a primary whose node is dead", async () => {
    const { node } = await primary();
    const at = cluster.agents.findIndex(({ name }) => name === node);
    alive = alive.toSpliced(at, 1);
    await cluster.lan.unplug([at]);
    await cluster.agents[at].killMachine();
    await clientsWrite(1);
    // A server that is known under two addresses would be made a replica of itself.
    for (const sentinel of await living("cache/sentinel")) {
      const known = await shell(
        sentinel,
        "for of in master replicas; do redis-cli -p 26379 sentinel $of main; done",
      );
      const runIds = known.match(/^[0-9a-f]{40}$/gm) ?? [];
      assert.deepEqual(runIds, [...new Set(runIds)]);
    }
    await primary();
    await otherIsUntouched();
  });
});

/** Returns an image with the programs in `layer`, and its version in /www/index.html. */
function imageOf(layer: Uint8Array<ArrayBuffer>, version: string) {
  return busyboxImage({
    text: version,
    compression: "none",
    layers: [layer],
    config: { Env: ["PATH=/usr/bin:/bin"] },
  });
}

async function deploy(agent: LiveAgent, application: string, compose: string): Promise<void> {
  const dir = `${agent.dir}/${application}`;
  await Deno.mkdir(dir, { recursive: true });
  await Deno.writeTextFile(`${dir}/compose.yaml`, compose);
  await run(agent, ["deploy", "--yes", "-f", `${dir}/compose.yaml`]);
}

/** Runs a command that can take long, and prints its output. Throws if it fails. */
async function run(agent: LiveAgent, args: readonly string[]): Promise<void> {
  const { code, out, err } = await agent.cli(args, { deadlineMs: LONG_MS });
  assert.equal(code, 0, `${out}\n${err}`);
  console.log(`${out}\n${err}`.trim());
}

/** Returns the workloads whose names begin with `prefix`. */
async function replicas(agent: LiveAgent, prefix: string): Promise<(ListedWorkload & { health?: string })[]> {
  return (await listOn(agent)).filter(({ name }) => name.startsWith(prefix));
}

function nodesOf(workloads: readonly ListedWorkload[]): string[] {
  return workloads.map(({ node }) => node).sort();
}
