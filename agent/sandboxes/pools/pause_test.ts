import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { seededRandom } from "../../../gossip/random.ts";
import { RuntimeSelectionSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { until } from "../../../tests/support/until.ts";
import { MAX_LIFE_MS } from "../../scheduling/pools/pool_request.ts";
import { requireEnterable } from "../../workloads/unclaimed_members.ts";
import { ClaimFiles } from "./claim_files.ts";
import { deadlineMs, isPaused } from "./sandboxes.ts";
import { TestNode } from "./testing.ts";

const LIFE_MS = 60_000;
const CLAIM = { tokenName: "acme", secret: "0123", lifeMs: LIFE_MS };
const E2B = { trafficToken: "", autoPause: true, autoResume: false, lifeMs: LIFE_MS };
const LOST_ANSWER = cannot("call containerd", "unavailable", "the connection is lost");

/** Returns what a client sees of a sandbox, and the status of its container. */
async function stateOf(node: TestNode, id: string): Promise<string> {
  const sandbox = node.sandboxes.find(id);
  if (sandbox === undefined) return "gone";
  const life = isPaused(sandbox) ? "paused" : `${(deadlineMs(sandbox) ?? NaN) - node.clock.nowMs} ms`;
  return `${life}, ${(await node.engine.get(id)).status}`;
}

async function restart(node: TestNode): Promise<void> {
  await node.kill();
  await node.start();
  await node.run(3);
}

for (const [runtime, status] of [["runc", "paused"], ["vm", "suspended"]]) {
  Deno.test(`with ${runtime}, a paused sandbox does not expire, and only a resume lets it continue`, async () => {
    await using node = await new TestNode().start();
    node.engine.accelerator = "kvm";
    node.engine.suspendBlocker = undefined;
    const request = { ...node.pool.request, runtime: create(RuntimeSelectionSchema, { name: runtime }) };
    node.pool = { ...node.pool, request: { ...request, memory: 64 } };
    const { id, workload } = await node.claim(CLAIM);
    const [pid, usage] = [workload.container?.pid, node.manager.usage];
    assert.deepEqual([await node.sandboxes.pause(id), await node.sandboxes.pause(id)], [true, false]);
    assert.equal(node.interrupted[0], id);
    assert.throws(() => requireEnterable("exec in", workload), /is paused; resume it/);
    await assert.rejects(node.sandboxes.setLife(id, 1), { code: "precondition" });
    await assert.rejects(node.manager.extend(id), /it is paused/);
    await node.run(3, { stepMs: MAX_LIFE_MS });
    await restart(node);
    for (const isReachable of [false, true]) node.engine.setReachable(isReachable);
    await node.run(3, { stepMs: MAX_LIFE_MS });
    assert.equal(await stateOf(node, id), `paused, ${status}`);
    assert.deepEqual(node.manager.usage, usage);

    node.isSuspended = true;
    await assert.rejects(node.sandboxes.resume(id), { code: "denied" });
    node.isSuspended = false;
    await assert.rejects(node.sandboxes.resume(id, { lifeMs: 0 }), { code: "invalid" });
    const resumes = Array.from({ length: 1_000 }, () => node.sandboxes.resume(id, { lifeMs: 5_000 }));
    assert.equal((await Promise.all(resumes)).filter(Boolean).length, 1);
    await restart(node);
    assert.equal(await stateOf(node, id), "5000 ms, running");
    assert.equal((await node.engine.get(id)).pid, pid);
    await node.run(10, { stepMs: 1_000 });
    assert.equal((await node.containers()).has(id), false);
    assert.equal(new ClaimFiles(node.config).load().size, 0);
  });
}

Deno.test("a sandbox has one deadline, which can be shortened and outlives the agent", async () => {
  await using node = await new TestNode().start();
  const { id } = await node.claim(CLAIM);
  const changes: [() => Promise<unknown>, number][] = [
    [() => node.sandboxes.setLife(id, 2_000), 2_000],
    [() => node.manager.extend(id, 90), 90_000],
    [() => node.sandboxes.resume(id, { lifeMs: 1_000 }), 90_000],
    [() => node.sandboxes.resume(id), 90_000],
    [() => node.sandboxes.resume(id, { lifeMs: 100_000 }), 100_000],
    [() => node.sandboxes.setLife(id, 3_000), 3_000],
  ];
  for (const [change, lifeMs] of changes) {
    await change();
    assert.equal(await stateOf(node, id), `${lifeMs} ms, running`);
    await restart(node);
    assert.equal(await stateOf(node, id), `${lifeMs} ms, running`);
  }
  await assert.rejects(node.sandboxes.setLife(id, MAX_LIFE_MS + 1), { code: "invalid" });
  await node.sandboxes.setLife(id, 1);
  await node.run(1, { stepMs: 1 });
  assert.equal(await stateOf(node, id), "gone");
});

Deno.test("autoPause pauses a sandbox at its deadline, and tries again after a failure", async () => {
  await using node = await new TestNode().start();
  const { id, workload } = await node.claim({ ...CLAIM, e2b: E2B });
  node.engine.failNext("park", cannot("pause it", "unavailable", "the disk is busy"));
  await node.run(1, { stepMs: LIFE_MS });
  await until("it runs on", async () => await stateOf(node, id) === "10000 ms, running");
  assert.deepEqual(node.interrupted, []);
  await node.run(1, { stepMs: 10_000 });
  await until("it is paused", () => node.interrupted.includes(id));
  assert.equal(workload.container?.status, "paused");
  await node.sandboxes.resume(id);
  assert.equal(await stateOf(node, id), `${LIFE_MS} ms, running`);
});

Deno.test("a sandbox that has been paused outlives a reboot, and a failed resume leaves it paused", async () => {
  await using node = await new TestNode().start();
  const [paused, resumed, other] = [
    await node.claim(CLAIM),
    await node.claim(CLAIM),
    await node.claim(CLAIM),
  ];
  for (const { id } of [paused, resumed]) await node.sandboxes.pause(id);
  await node.sandboxes.resume(resumed.id);
  await node.manager.shutDown();
  await assert.rejects(node.sandboxes.resume(paused.id), { code: "unavailable" });
  await node.reboot();
  await node.run(10, { stepMs: MAX_LIFE_MS });
  assert.equal(await stateOf(node, other.id), "gone");
  for (const { id, claim } of [paused, resumed]) {
    assert.deepEqual(node.sandboxes.find(id)?.claim, claim);
    node.engine.failNext("restart", cannot("start it", "failed", "no network"));
    await assert.rejects(node.sandboxes.resume(id), /no network/);
    await node.run(3);
    assert.equal(await stateOf(node, id), "paused, no-task");
    await node.sandboxes.resume(id, { lifeMs: 5_000 });
    assert.equal(await stateOf(node, id), "5000 ms, running");
    assert.match(node.manager.get(id).record.notice ?? "", /without its processes/);
  }
});

Deno.test("an automatic pause outlasts an outage of containerd", async () => {
  await using node = await new TestNode().start();
  const { id, workload } = await node.claim({ ...CLAIM, e2b: E2B });
  node.engine.setReachable(false);
  await node.run(1, { stepMs: LIFE_MS });
  await until("it runs on", () => Number(workload.record.request.expiresAtMs) > node.clock.nowMs);
  assert.equal(workload.phase, "running");
  node.engine.setReachable(true);
  for (const call of ["park", "get", "park"] as const) node.engine.failNext(call, LOST_ANSWER);
  await node.run(1, { stepMs: LIFE_MS });
  await until("it is paused", () => node.interrupted.includes(id));
  await node.run(3, { stepMs: LIFE_MS });
  assert.equal(await stateOf(node, id), "paused, paused");
});

Deno.test("a sandbox is frozen again if its resume fails after the thaw", async () => {
  await using node = await new TestNode().start();
  const { id } = await node.claim(CLAIM);
  await node.sandboxes.pause(id);
  const thaw = node.engine.resume.bind(node.engine);
  node.engine.resume = (id) => thaw(id).then(() => Promise.reject(LOST_ANSWER));
  await assert.rejects(node.sandboxes.resume(id), { code: "unavailable" });
  await node.run(1);
  assert.equal(await stateOf(node, id), "paused, paused");
});

Deno.test("a withdrawn grant or a suspension ends the processes of a sandbox that has been paused, and keeps it", async () => {
  await using node = await new TestNode().start();
  const [paused, resumed] = [await node.claim(CLAIM), await node.claim(CLAIM)];
  for (const { id } of [paused, resumed]) await node.sandboxes.pause(id);
  await node.sandboxes.resume(resumed.id);
  for (const { id } of [paused, resumed]) await node.manager.fail(id, { reason: "withdrawn", graceMs: 0 });
  await node.run(3, { stepMs: MAX_LIFE_MS });
  for (const { id } of [paused, resumed]) assert.equal(await stateOf(node, id), "paused, no-task");
  await restart(node);
  for (const { id } of [paused, resumed]) assert.equal(await stateOf(node, id), "paused, no-task");
});

Deno.test("no confirmed pause, resume or delete is undone by other calls, a killed agent or a reboot", async () => {
  for (let seed = 1; seed <= 25; seed++) {
    await simulate(seed).catch((cause) => {
      throw new Error(`seed ${seed}`, { cause });
    });
  }
});

/** Makes bursts of concurrent calls for one sandbox. A fault may interrupt each burst. */
async function simulate(seed: number): Promise<void> {
  const random = seededRandom(seed);
  await using node = await new TestNode().start();
  const { id } = await node.claim({ ...CLAIM, e2b: E2B });
  const calls = {
    pause: () => node.sandboxes.pause(id),
    resume: () => node.sandboxes.resume(id, { lifeMs: LIFE_MS }),
    setLife: () => node.sandboxes.setLife(id, 1),
    delete: () => node.sandboxes.delete(id),
  };
  let wasPaused = false;
  for (let round = 0; round < 12; round++) {
    const kinds = ["pause", "resume", "pause", "resume", "setLife"] as const;
    const burst: (keyof typeof calls)[] = Array.from(
      { length: 1 + random.int(4) },
      () => kinds[random.int(5)],
    );
    if (random.int(12) === 0) burst.splice(random.int(burst.length + 1), 0, "delete");
    const fault = ["kill", "reboot", "deadline", "none", "none"][random.int(5)];
    const results: Promise<boolean>[] = [];
    for (const kind of burst) {
      results.push(calls[kind]().then(() => true, (error) => (assert(error instanceof RuntimeError), false)));
      for (let hops = random.int(60); hops > 0; hops--) await Promise.resolve();
    }
    if (fault === "kill" || fault === "reboot") await node.kill();
    if (fault === "deadline") await node.run(1, { stepMs: LIFE_MS });
    const confirmed = await Promise.all(results);
    wasPaused ||= burst.some((kind, at) => kind === "pause" && confirmed[at]);
    // This call waits for an automatic pause in progress.
    if (fault === "deadline") await node.sandboxes.setLife(id, LIFE_MS).catch(() => {});
    if (fault === "kill") await node.start();
    if (fault === "reboot") await node.reboot();
    await until("the sandbox is idle", () => !node.manager.isBusy(id));
    const state = await stateOf(node, id);
    if (burst.includes("delete")) {
      assert.equal(state, "gone");
      await node.run(10);
      assert.equal((await node.containers()).has(id), false);
      return assert.equal(new ClaimFiles(node.config).load().size, 0);
    }
    if (state === "gone") return assert(fault === "reboot" && !wasPaused, "a sandbox is lost");
    assert.match(state, /^(paused, (paused|no-task)|-?\d+ ms, running)$/);
    const last = burst.findLastIndex((kind) => kind !== "setLife");
    if (!confirmed[last]) continue;
    if (burst[last] === "pause" || fault === "reboot") assert.match(state, /^paused/);
    else if (fault !== "deadline") assert.match(state, /running$/);
  }
}
