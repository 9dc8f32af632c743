import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/random.ts";
import { nextTurn } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { MAX_LIFE_MS } from "../../scheduling/pools/pool_request.ts";
import { PAYLOAD_LABEL } from "../../workloads/labels.ts";
import { ClaimFiles, MAX_CLAIM_BYTES } from "./claim_files.ts";
import { MAX_REFILLS, MAX_WAITING_CLAIMS } from "./local_pool.ts";
import { MAX_REMOVALS, type Sandbox } from "./sandboxes.ts";
import { TestNode } from "./testing.ts";

const CLAIM = { tokenName: "acme", secret: "0123", env: { KEY: "value" } };
const NEVER = new AbortController().signal;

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
  await using node = await new TestNode().start();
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
      if (id !== undefined) {
        Deno.writeTextFileSync(`${node.config.stateDir}/claims/${id}`, '{"tokenName":"ac');
      }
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
  assert.deepEqual([...new ClaimFiles(node.config).load().keys()].sort(), [...held.keys()].sort());
}

Deno.test("a sandbox keeps its deadline through a restart of the agent", async () => {
  await using node = await new TestNode().start();
  await node.run(10);
  const sandbox = await node.sandboxes.tryClaim("base", { ...CLAIM, lifeMs: 3_600_000 });
  assert.ok(sandbox);
  assert.equal(Deno.statSync(`${node.config.stateDir}/claims/${sandbox.id}`).mode, 0o100600);
  await node.kill();
  await node.start();
  node.clock.advance(sandbox.claim.expiresAtMs - node.clock.nowMs - 1);
  assert.ok(node.sandboxes.find(sandbox.id));
  await node.run(10, { stepMs: 1 });
  assert.equal((await node.containers()).has(sandbox.id), false);
});

Deno.test("a claim beyond a limit, or one that cannot be stored, gives out nothing", async () => {
  await using node = await new TestNode().start();
  await node.run(10);
  const { sandboxes } = node;
  for (
    const excess of [{ lifeMs: 0 }, { lifeMs: MAX_LIFE_MS + 1 }, { env: { A: "a".repeat(MAX_CLAIM_BYTES) } }]
  ) {
    await assert.rejects(sandboxes.tryClaim("base", { ...CLAIM, ...excess }), { code: "invalid" });
  }
  Deno.removeSync(`${node.config.stateDir}/claims`);
  await assert.rejects(sandboxes.tryClaim("base", CLAIM), Deno.errors.NotFound);
  await node.run(10);
  assert.deepEqual(sandboxes.list(), []);
  assert.equal((await node.containers()).size, node.pool.size);
});

Deno.test("waiting claims and concurrent starts are bounded, and failed starts back off", async () => {
  await using node = await new TestNode().start();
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
  assert.ok(await node.sandboxes.tryClaim("base", CLAIM));
});

Deno.test("a delete waits for its removal only while the backlog is full", async () => {
  await using node = await new TestNode().start();
  node.pool = { ...node.pool, size: MAX_REMOVALS + 1 };
  await node.run(100);
  const [last, ...ids] = await Array.fromAsync(
    { length: node.pool.size },
    async () => (await node.sandboxes.tryClaim("base", CLAIM))?.id ?? "",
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

Deno.test("a delete fails if it can neither kill nor remove the sandbox", async () => {
  await using node = await new TestNode().start();
  const { id } = await node.claim(CLAIM);
  node.engine.kill = () => Promise.resolve(false);
  node.engine.failNext("remove", cannot("remove it", "failed", "the runtime hangs"));
  await assert.rejects(node.sandboxes.delete(id), {
    code: "unavailable",
    message: /hangs; it may still run/,
  });
  await node.run(10, { stepMs: 1_000 });
  assert.equal((await node.containers()).has(id), false);
});

Deno.test("a sandbox keeps its claim if its container is not adopted at the first try", async () => {
  for (const tryAgain of ["the next agent", "the next reconciliation"]) {
    await using node = await new TestNode().start();
    const { id, claim } = await node.claim(CLAIM);
    await node.kill();
    const { labels } = await node.engine.get(id);
    await node.engine.setLabels(id, { [PAYLOAD_LABEL]: "damaged" });
    await node.start();
    await node.run(10);
    assert.equal(node.sandboxes.find(id), undefined);
    await node.engine.setLabels(id, labels);
    if (tryAgain === "the next agent") await node.kill().then(() => node.start());
    else for (const isReachable of [false, true]) node.engine.setReachable(isReachable);
    await node.run(10);
    assert.deepEqual(node.sandboxes.find(id)?.claim, claim, tryAgain);
    node.clock.advance(claim.expiresAtMs - node.clock.nowMs);
    await node.run(10);
    assert.equal((await node.containers()).has(id), false);
  }
});
