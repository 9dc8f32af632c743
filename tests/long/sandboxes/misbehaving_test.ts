import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { serve } from "../../../runtime/network/testing.ts";
import { collectedHeap } from "../../bench/support/agent.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { agentPid, rssMiB } from "../../e2e/support/residue.ts";
import { TestLan } from "../../support/lan.ts";
import { resultOf, type SandboxClient, workloadOf } from "../../support/sandbox_client.ts";
import { until } from "../../support/until.ts";
import { bundleOfUsers, fillPool, POOL, tenantOf } from "./setup.ts";

const SANDBOXES = 100;
/** How much more an agent may retain after the test, in MiB. */
const MAX_GROWTH_MIB = 32;
/** How much larger than the others an agent may get while a sandbox sends it twice as much, in MiB. */
const MAX_EXCESS_MIB = 100;
/** How much an agent's resident memory may grow at any time, in MiB. */
const MAX_RSS_GROWTH_MIB = 150;

async function retainedMiB(agent: LiveAgent): Promise<number> {
  const { heapUsed, external } = await collectedHeap(agent);
  return (heapUsed + external) / 2 ** 20;
}

/** Gives a sandbox new input, and checks what it computes from that and from its earlier input. */
async function work(client: SandboxClient, { id, round }: { id: string; round: number }): Promise<void> {
  const input = `${id} ${round}\n`.repeat(100);
  await client.write(id, "/tmp/input", input);
  const result = await client.run(
    id,
    "sha256sum </tmp/input; echo >>/tmp/rounds; exit $(($(wc -l </tmp/rounds) % 100))",
  );
  const stdout = `${createHash("sha256").update(input).digest("hex")}  -\n`;
  assert.deepEqual(result, { stdout, stderr: "", exitCode: round % 100 });
}

Deno.test("100 sandboxes on three nodes get right results while one misbehaves", async (t) => {
  await using bundle = await bundleOfUsers();
  await using cluster = await LiveCluster.start(3, { spareHosts: 1, inspector: true, bundle: bundle.dir });
  const { agents } = cluster;
  const clients = await tenantOf(agents);
  await fillPool(agents, { size: 4, flags: ["--pids-limit", "64"] });
  const ids = await clients[0].createGroup(POOL, SANDBOXES, { ttl_seconds: 3_600 });
  assert.equal(new Set(ids).size, SANDBOXES);
  const inspect = (id: string) =>
    until("the sandbox is listed", async () => {
      const { code, out } = await agents[0].cli(["inspect", workloadOf(id), "--json"]);
      return code === 0 && JSON.parse(out).address
        ? JSON.parse(out) as { node: string; address: string }
        : undefined;
    });
  const placed = [];
  for (const id of ids) placed.push({ ...await inspect(id), id });
  assert.equal(new Set(placed.map(({ node }) => node)).size, 3);

  // The misbehaving sandbox is on n1, and is called both through its own node and through another.
  const [bad, near] = placed.filter(({ node }) => node === "n1");
  const [far] = placed.filter(({ node }) => node === "n2");
  const others = ids.filter((id) => id !== bad.id);
  let rounds = 0;
  const round = async () => {
    const next = ++rounds;
    await Promise.all(others.map((id, at) => work(clients[(at + next) % 3], { id, round: next })));
  };
  await round();
  const pids = agents.map(agentPid);
  const before = await Promise.all(agents.map(retainedMiB));
  let peaks = pids.map(rssMiB);
  const firstRss = peaks;
  const meter = setInterval(() => peaks = pids.map((pid, at) => Math.max(peaks[at], rssMiB(pid))), 100);
  using _meter = { [Symbol.dispose]: () => clearInterval(meter) };
  /** Runs a step while all other sandboxes work. */
  const beside = (name: string, misbehave: () => Promise<void>) =>
    t.step(name, async () => {
      let isOver = false;
      const results = await Promise.allSettled([
        misbehave().finally(() => isOver = true),
        (async () => {
          do await round(); while (!isOver);
        })(),
      ]);
      for (const result of results) if (result.status === "rejected") throw result.reason;
    });
  const [client, remote] = clients;
  const recovers = () =>
    until("it runs commands again", async () => (await client.tryRun(bad.id, "true")).status === 200);

  await beside("it reaches no neighbor, not its node, and no private address", async () => {
    await using _node = await serve(agents[0].host.netnsPath, 8090);
    await using _lan = await serve(cluster.lan.hosts[3].netnsPath, 8090);
    for (const { id } of [near, far]) {
      const script = "httpd -p 8090 -h /www </dev/null >/dev/null 2>&1; wget -qO- http://127.0.0.1:8090";
      assert.match((await client.run(id, script)).stdout, /^Hello/);
    }
    const gateway = (await client.run(bad.id, "ip route | awk '/default/ { print $3 }'")).stdout.trim();
    const servers = [gateway, TestLan.address(0), TestLan.address(3)];
    for (const address of servers) {
      assert.notEqual(await agents[0].curl(`http://${address}:8090`), "", address);
    }
    for (const address of [near.address, far.address, ...servers]) {
      const { exitCode, stdout } = await client.run(bad.id, `timeout 3 wget -qO- http://${address}:8090`);
      assert(exitCode !== 0 && stdout === "", address);
    }
  });

  await beside("it exhausts its memory", async () => {
    const response = await client.tryRun(bad.id, "exec dd if=/dev/zero of=/dev/null bs=600M count=1");
    // The kernel may kill the helper too.
    assert(response.status === 503 || resultOf(response).exitCode === 137, response.text);
    await recovers();
  });

  await beside("it exhausts its processes", async () => {
    const script = "for i in $(seq 500); do sleep 5 >/dev/null 2>&1 & done";
    assert.match((await client.run(bad.id, script)).stderr, /can't fork/);
    await until("its processes have ended", async () => {
      const response = await client.tryRun(bad.id, "! pidof sleep");
      return response.status === 200 && resultOf(response).exitCode === 0;
    });
  });

  await beside("it exhausts its disk", async () => {
    assert.match(
      (await client.run(bad.id, "dd if=/dev/zero of=/full bs=1M count=200")).stderr,
      /No space left/,
    );
    for (const each of [client, remote]) {
      const { status, text } = await each.request(
        `PUT /v1/vms/${bad.id}/files?path=/more`,
        new Uint8Array(4 << 20),
      );
      assert.equal(status, 507, text);
    }
    assert.equal((await client.run(bad.id, "rm /full")).exitCode, 0);
  });

  await beside("it writes endless output", async () => {
    for (const each of [client, remote]) {
      const responses = await Promise.all(Array.from({ length: 4 }, () => each.tryRun(bad.id, "yes")));
      assert.deepEqual(responses.map(({ status }) => status), [413, 413, 413, 413]);
    }
  });

  await beside("it writes junk to its helper's pipe", async () => {
    for (const [at, source] of ["/dev/urandom", "/dev/zero", "/bin/busybox", "/dev/urandom"].entries()) {
      const script = `head -c ${2 * MAX_EXCESS_MIB << 20} ${source} >/proc/$PPID/fd/1`;
      const { status, text } = await clients[at % 2].tryRun(bad.id, script);
      // Zeros are padding, which the agent reads and drops.
      assert.equal(status, source === "/dev/zero" ? 200 : 503, `${source}: ${text}`);
      await recovers();
    }
  });

  await t.step("the agents' memory has stayed bounded", async () => {
    const after = await Promise.all(agents.map(retainedMiB));
    console.log({ rounds, firstRss, peaks, before, after });
    for (const [at, { name }] of agents.entries()) {
      assert(after[at] < before[at] + MAX_GROWTH_MIB, name);
      assert(peaks[at] - firstRss[at] < MAX_RSS_GROWTH_MIB, name);
      // n3 does the same work as the others, but nothing for the misbehaving sandbox.
      assert(peaks[at] < peaks[2] + MAX_EXCESS_MIB, name);
    }
  });
  assert.deepEqual(await clients[2].list(), ids.toSorted());
  await Promise.all(ids.map((id, at) => clients[at % 3].delete(id)));
  await agents[0].ok("stop", POOL);
});
