import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { seededRandom } from "../../../gossip/random.ts";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { nextTurn } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { MemoryEngine } from "../../../runtime/testing/memory_engine.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { StoredPool } from "../../scheduling/pools/pool_records.ts";
import { MAX_LIFE_MS, poolRequest } from "../../scheduling/pools/pool_request.ts";
import type { NodeContext } from "../../subsystem.ts";
import { FakeClock, startManager } from "../../workloads/testing.ts";
import { ClaimFiles, MAX_CLAIM_BYTES } from "./claim_files.ts";
import { MAX_REFILLS, MAX_WAITING_CLAIMS } from "./local_pool.ts";
import { type MemberStartOptions, startMember } from "./member_starts.ts";
import { adoptSandboxes } from "./mod.ts";
import { Refills } from "./refills.ts";
import { MAX_REMOVALS, type Sandbox, Sandboxes } from "./sandboxes.ts";

const CLAIM = { tokenName: "acme", secret: "0123", env: { KEY: "value" } };
const NEVER = new AbortController().signal;

/** A node with one pool, whose agent can be killed and started again. */
class Node implements AsyncDisposable {
  readonly clock = new FakeClock();
  readonly engine = new MemoryEngine({ nowMs: () => this.clock.nowMs });
  readonly stateDir = Deno.makeTempDirSync();
  readonly local = { isCordoned: false };
  pool: StoredPool = {
    id: "0123456789ab",
    name: "base",
    size: 3,
    revision: "1",
    createdAtMs: 0,
    createdBy: "",
    request: poolRequest(
      create(VmSpawnRequestSchema, {
        name: "base",
        imageRef: "box:1",
        memory: 16,
        runtime: { name: "runc" },
      }),
    ),
  };
  /** The ids of the members whose start has begun. */
  readonly started: string[] = [];
  #agent: { sandboxes: Sandboxes; refills: Refills; kill(): Promise<void> } | undefined;

  get sandboxes(): Sandboxes {
    assert.ok(this.#agent);
    return this.#agent.sandboxes;
  }

  async start(): Promise<this> {
    const { engine, clock, stateDir } = this;
    const { manager } = await startManager({ engine, clock });
    let isAlive = true;
    const starts = fake<MemberStartOptions>({
      node: { id: "1", name: "n1", tags: {} },
      engine,
      helpers: { of: () => ({ ready: () => nextTurn() }) },
      placement: {
        limits: { check() {}, reserve: () => Promise.resolve(new AsyncDisposableStack()) },
        policies: { refusal: () => Promise.resolve(undefined) },
      },
    });
    const refills = new Refills({
      records: { get: () => this.pool, list: () => [this.pool] },
      manager,
      placement: { local: this.local, limits: { surplusMembers: () => [] } },
      suspendedScope: () => undefined,
      start: (pool, start) => startMember(pool, { ...starts, ...start, manager }),
      remove: (ids) => isAlive && manager.removeUnclaimed(ids),
      wake() {},
      newId: () => {
        const id = this.started.length.toString(16).padStart(12, "0");
        this.started.push(id);
        return id;
      },
      steadyMs: () => clock.nowMs,
    });
    const sandboxes = new Sandboxes({
      adopted: adoptSandboxes(fake<NodeContext>({ config: { stateDir } }), manager),
      files: new ClaimFiles(stateDir),
      engine,
      manager: {
        find: (id) => isAlive ? manager.find(id) : undefined,
        stop: (...args) => manager.stop(...args),
      },
      core: { list: () => [] },
      open: (name) => refills.open(name),
      isSuspended: () => false,
      onClaim() {},
      onEnd() {},
      log: silentLog,
    });
    const kill = async (): Promise<void> => {
      isAlive = false;
      refills[Symbol.dispose]();
      await manager[Symbol.asyncDispose]();
    };
    this.#agent = { sandboxes, refills, kill };
    return this;
  }

  async kill(): Promise<void> {
    await this.#agent?.kill();
  }

  /** Lets the agent check its members `times` times, and work in between. */
  async run(times: number, { stepMs = 0 } = {}): Promise<void> {
    for (let time = 0; time < times; time++) {
      this.clock.advance(stepMs);
      this.sandboxes.sweep();
      this.#agent?.refills.run();
      await nextTurn();
    }
  }

  async containers(): Promise<Map<string, number>> {
    return new Map((await this.engine.list()).map(({ id, pid }) => [id, pid]));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.kill();
    await Deno.remove(this.stateDir, { recursive: true });
  }
}

Deno.test("no member is given out twice, and no claim is lost, although the agent is killed", async () => {
  for (let seed = 1; seed <= 25; seed++) {
    await simulate(seed).catch((cause) => {
      throw new Error(`seed ${seed}`, { cause });
    });
  }
});

async function simulate(seed: number): Promise<void> {
  const random = seededRandom(seed);
  const pick = (ids: Iterable<string>): string | undefined => {
    const all = [...ids];
    return all[random.int(all.length || 1)];
  };
  await using node = await new Node().start();
  const given: string[] = [];
  /** The sandboxes that clients have, with the pids of their processes at the claim. */
  const held = new Map<string, { pid: number | undefined; claim: Sandbox["claim"] }>();
  const pending: Promise<unknown>[] = [];
  const receive = ({ id, claim, workload }: Sandbox): void => {
    given.push(id);
    held.set(id, { pid: workload.container?.pid, claim });
  };
  const claim = (): void => {
    const client = new AbortController();
    pending.push(node.sandboxes.claim("base", CLAIM, client.signal).then(receive, () => {}));
    if (random.int(5) === 0) pending.push(nextTurn().then(() => client.abort()));
  };
  const steps: (() => unknown)[] = [
    claim,
    claim,
    claim,
    () => node.run(1 + random.int(4), { stepMs: 500 }),
    () => node.run(1 + random.int(4), { stepMs: 500 }),
    () => {
      const id = pick(held.keys());
      if (id !== undefined && held.delete(id)) pending.push(node.sandboxes.delete(id));
    },
    async () => {
      const id = pick(
        (await node.engine.list()).filter(({ status }) => status === "running").map(({ id }) => id),
      );
      if (id === undefined) return;
      node.engine.exit(id, 1);
      await node.run(3);
      held.delete(id);
    },
    () => node.pool = { ...node.pool, size: 1 + random.int(4), revision: String(random.int(2)) },
    () => node.local.isCordoned = random.int(4) === 0,
    async () => {
      for (let hops = random.int(200); hops > 0; hops--) await Promise.resolve();
      await node.kill();
      await Promise.all(pending);
      // The agent may have been writing a claim, which it has not answered.
      const id = pick((await node.containers()).keys().filter((id) => !given.includes(id)));
      if (id !== undefined) Deno.writeTextFileSync(`${node.stateDir}/claims/${id}`, '{"tokenName":"ac');
      await node.start();
      assert.deepEqual(node.sandboxes.list().map(({ id }) => id).sort(), [...held.keys()].sort());
    },
  ];
  for (let step = 0; step < 80; step++) {
    await steps[random.int(steps.length)]();
    assert.equal(new Set(given).size, given.length);
    for (const [id, { pid, claim }] of held) {
      const sandbox = node.sandboxes.find(id);
      assert.deepEqual([sandbox?.workload.container?.pid, sandbox?.claim], [pid, claim]);
    }
  }
  node.local.isCordoned = false;
  await node.run(80, { stepMs: 1_000 });
  await Promise.all(pending);
  const containers = await node.containers();
  assert.ok(given.length > 0);
  assert.equal(containers.size, held.size + node.pool.size);
  assert.deepEqual([...containers.keys()].filter((id) => given.includes(id)).sort(), [...held.keys()].sort());
  assert.deepEqual([...new ClaimFiles(node.stateDir).load().keys()].sort(), [...held.keys()].sort());
}

Deno.test("a sandbox keeps its deadline through a restart of the agent", async () => {
  await using node = await new Node().start();
  node.clock.nowMs = Date.now();
  await node.run(10);
  const sandbox = node.sandboxes.tryClaim("base", { ...CLAIM, lifeMs: 3_600_000 });
  assert.ok(sandbox);
  assert.equal(Deno.statSync(`${node.stateDir}/claims/${sandbox.id}`).mode, 0o100600);
  await node.kill();
  await node.start();
  node.clock.advance(sandbox.claim.expiresAtMs - node.clock.nowMs - 1);
  assert.ok(node.sandboxes.find(sandbox.id));
  await node.run(10, { stepMs: 1 });
  assert.equal((await node.containers()).has(sandbox.id), false);
});

Deno.test("a claim beyond a limit, or one that cannot be stored, gives out nothing", async () => {
  await using node = await new Node().start();
  await node.run(10);
  const { sandboxes } = node;
  for (
    const excess of [{ lifeMs: 0 }, { lifeMs: MAX_LIFE_MS + 1 }, { env: { A: "a".repeat(MAX_CLAIM_BYTES) } }]
  ) {
    assert.throws(() => sandboxes.tryClaim("base", { ...CLAIM, ...excess }), { code: "invalid" });
  }
  Deno.removeSync(`${node.stateDir}/claims`);
  assert.throws(() => sandboxes.tryClaim("base", CLAIM), Deno.errors.NotFound);
  await node.run(10);
  assert.deepEqual(sandboxes.list(), []);
  assert.equal((await node.containers()).size, node.pool.size);
});

Deno.test("waiting claims and concurrent starts are bounded, and failed starts back off", async () => {
  await using node = await new Node().start();
  node.engine.onStep = () => Promise.reject(cannot("start it", "failed", "no such program"));
  const claims = Array.from(
    { length: MAX_WAITING_CLAIMS },
    () =>
      assert.rejects(node.sandboxes.claim("base", CLAIM, NEVER), {
        code: "unavailable",
        message: /no such program/,
      }),
  );
  await assert.rejects(node.sandboxes.claim("base", CLAIM, NEVER), { code: "exhausted" });
  await node.run(10);
  assert.equal(node.started.length, MAX_REFILLS);
  // The delays are 1, 2, 4, 8 and 16 s.
  await node.run(200, { stepMs: 200 });
  assert.equal(node.started.length, MAX_REFILLS + 5);
  await Promise.all(claims);
  node.engine.onStep = undefined;
  await node.run(200, { stepMs: 200 });
  assert.ok(node.sandboxes.tryClaim("base", CLAIM));
});

Deno.test("a delete waits for its removal only while the backlog is full", async () => {
  await using node = await new Node().start();
  node.pool = { ...node.pool, size: MAX_REMOVALS + 1 };
  await node.run(100);
  const [last, ...ids] = Array.from(
    { length: node.pool.size },
    () => node.sandboxes.tryClaim("base", CLAIM)?.id ?? "",
  );
  const { promise: unblocked, resolve: unblock } = Promise.withResolvers<void>();
  const remove = node.engine.remove.bind(node.engine);
  node.engine.remove = (...args) => unblocked.then(() => remove(...args));
  for (const id of ids) await node.sandboxes.delete(id);
  let isDone = false;
  const deleted = node.sandboxes.delete(last).then(() => isDone = true);
  await node.run(10);
  assert.equal(isDone, false);
  unblock();
  await deleted;
  assert.equal((await node.containers()).has(last), false);
});
