import assert from "node:assert/strict";
import { sleep } from "../../../runtime/lib/async.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { resultOf, type SandboxClient, workloadOf } from "../../support/sandbox_client.ts";
import { until } from "../../support/until.ts";
import { fillPool, POOL, SETTLE_MS, tenantOf, untilReady } from "./setup.ts";

const SIZE = 2;
const WORKERS = 6;
/** The statuses with which a call may fail while nodes die. 0 means that its connection has failed. */
const FAILURES = [0, 404, 503, 504];

/** Clients that claim sandboxes through all nodes, mark them, and check that the marks are their own. */
class Tenants {
  /** The workloads of all sandboxes that were given out. */
  readonly given = new Set<string>();
  /** The sandboxes that have a mark and were not deleted. */
  readonly kept: string[] = [];
  #isOver = false;
  #failure: unknown;
  readonly #workers: Promise<void>[];

  constructor(private readonly clients: readonly SandboxClient[]) {
    this.#workers = Array.from({ length: WORKERS }, async (_, first) => {
      for (let turn = first; !this.#isOver; turn++) {
        await this.#use(turn).catch((error) => this.#failure ??= error);
      }
    });
  }

  /** Waits for further claims. Throws if a client has seen something wrong. */
  async claim(count: number): Promise<void> {
    const wanted = this.given.size + count;
    await until("more claims", () => this.given.size >= wanted || this.#failure !== undefined, SETTLE_MS);
    if (this.#failure !== undefined) throw this.#failure;
  }

  /** Returns whether a sandbox responds. If it does, it must have its mark. */
  async check(id: string, turn: number): Promise<boolean> {
    const output = await this.#run(id, { turn, script: "cat /tmp/owner" });
    if (output !== undefined) assert.equal(output, `${id}\n`, "a client continues in another sandbox");
    return output !== undefined;
  }

  async stop(): Promise<void> {
    this.#isOver = true;
    await Promise.all(this.#workers);
    if (this.#failure !== undefined) throw this.#failure;
  }

  async #use(turn: number): Promise<void> {
    const claimed = await this.clients[turn % 3].request("POST /v1/vms", {
      restore_pool: POOL,
      ttl_seconds: 3_600,
    });
    if (claimed.status !== 201) {
      await sleep(500);
      return assert(FAILURES.includes(claimed.status), `${claimed.status} ${claimed.text}`);
    }
    const { id } = JSON.parse(claimed.text);
    assert(!this.given.has(workloadOf(id)), `${id} is given out twice`);
    const isKept = this.given.add(workloadOf(id)).size % 3 === 0;
    const found = await this.#run(id, { turn: turn + 1, script: `ls -A /tmp; echo ${id} >/tmp/owner` });
    if (found === undefined) return;
    assert.equal(found, "", `${id} has been used`);
    await this.check(id, turn + 2);
    if (isKept) this.kept.push(id);
    else await this.clients[turn % 3].request(`DELETE /v1/vms/${id}`);
  }

  async #run(id: string, { turn, script }: { turn: number; script: string }): Promise<string | undefined> {
    const response = await this.clients[turn % 3].tryRun(id, script);
    return FAILURES.includes(response.status) ? undefined : resultOf(response).stdout;
  }
}

Deno.test("while agents and nodes die during claims, each client gets an unused sandbox or an error", async (t) => {
  await using cluster = await LiveCluster.start(3, {
    flags: ["--profile", "lan", "--respawn-on-node-failure"],
  });
  const { agents, agents: [n1, n2, n3] } = cluster;
  const clients = await tenantOf(agents);
  await fillPool(agents, { size: SIZE });
  const tenants = new Tenants(clients);
  await using _tenants = { [Symbol.asyncDispose]: () => tenants.stop() };
  const untilAllRespond = async (ids: readonly string[]) => {
    for (const [at, id] of ids.entries()) {
      await until(`${id} responds`, () => tenants.check(id, at), SETTLE_MS);
    }
  };

  await step(t, "sandboxes outlive their killed agents", async () => {
    for (const agent of agents) {
      await tenants.claim(5);
      await agent.end("SIGKILL");
      await tenants.claim(3);
      await agent.run({ deadlineMs: SETTLE_MS });
    }
    await cluster.isWhole();
    await untilAllRespond([...tenants.kept]);
  });

  let lost: string[] = [];
  await step(t, "a dead node loses its sandboxes, and the others serve claims", async () => {
    // A claim prefers a ready member of the node that it asks, so this node soon has one that is kept.
    const isOnVictim = (id: string) => n3.shimPids(workloadOf(id)).length > 0;
    await until("n3 has a sandbox", () => tenants.kept.some(isOnVictim), SETTLE_MS);
    const before = [...tenants.kept];
    lost = before.filter(isOnVictim);
    await cluster.lan.unplug([2], () => n3.killMachine());
    await tenants.claim(10);
    await cluster.isWhole([n1, n2]);
    await tenants.claim(5);
    const listed = await clients[0].list();
    for (const id of before) {
      assert.equal(listed.includes(id), !lost.includes(id), id);
      for (const turn of [0, 1]) assert.equal(await tenants.check(id, turn), !lost.includes(id), id);
    }
  });

  await step(t, "the node returns without them, and fills its share again", async () => {
    await n3.loseState();
    await cluster.lan.plug([2]);
    await n3.run({ deadlineMs: SETTLE_MS });
    await cluster.isWhole();
    await tenants.claim(10);
    await tenants.stop();
    await untilReady(n3, SIZE);
    for (const id of lost) {
      for (const client of clients) assert.equal((await client.tryRun(id, "true")).status, 404, id);
    }
    for (const [at, id] of tenants.kept.entries()) await tenants.check(id, at);
    console.log(`${tenants.given.size} sandboxes were given out, and ${lost.length} kept ones were lost`);
  });
  await Promise.all((await clients[0].list()).map((id) => clients[0].delete(id)));
  await n1.ok("stop", POOL);
});
