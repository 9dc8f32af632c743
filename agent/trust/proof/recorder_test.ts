import assert from "node:assert/strict";
import type { ContainerMetrics } from "../../../runtime/engine.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { canonicalJson } from "../../../runtime/lib/json.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { MemoryEngine } from "../../../runtime/testing/memory_engine.ts";
import { vmMemory } from "../../../runtime/vm/selection.ts";
import { memoryIdentity } from "../beacon/testing.ts";
import { parseSpawn } from "../../spec/mod.ts";
import { drain, FakeClock, request, settle, startManager } from "../../workloads/testing.ts";
import { Ledger } from "../usage/ledger.ts";
import { contradictionBetween, nextBody, type ProofBody, type RunInfo } from "./body.ts";
import { hashOf, MAX_LINE_BYTES, peekLine } from "./entry.ts";
import { ProofLogs } from "./log.ts";
import { verifyMessage } from "./message.ts";
import {
  MAX_CONCURRENT_PROOFS,
  MAX_LIST_LENGTH,
  type ProofObservation,
  ProofRecorder,
  specObject,
  TELL_DELAY_MS,
} from "./recorder.ts";
import { firstBody, testLog } from "./testing.ts";

const INTERVAL_MS = 60_000;

/** Starts a workload manager with a proof recorder; `parts` are those that survive a restart of the agent. */
async function startRecorder(
  dir: string,
  parts: Partial<Awaited<ReturnType<typeof startManager>>> & {
    identity?: ReturnType<typeof memoryIdentity>;
    firstSampleMs?: number;
  } = {},
) {
  const identity = parts.identity ?? memoryIdentity();
  const clock = parts.clock ?? new FakeClock();
  const observed: ProofObservation[] = [];
  // A monotonic clock that tests cannot set back.
  const monotonic = { ms: clock.nowMs };
  /** Offset of the wall clock. */
  const skew = { ms: 0 };
  const logs = new ProofLogs({ dir: `${dir}/proofs`, log: silentLog });
  const engine = parts.engine ?? new MemoryEngine({ nowMs: () => clock.nowMs });
  let recorder!: ProofRecorder;
  let cutOff = () => {};
  /** Awaited before each event is delivered. */
  const slow = { events: Promise.resolve() };
  const told = { times: 0 };
  const { manager, proxy } = await startManager({
    ...parts,
    engine,
    clock,
    beforeStart(manager) {
      recorder = new ProofRecorder({
        workloads: {
          list: () => manager.list(),
          find: (id) => manager.find(id),
          async *watch(signal) {
            const cut = new AbortController();
            cutOff = () => cut.abort();
            for await (const event of manager.watch(AbortSignal.any([signal, cut.signal]))) {
              await slow.events;
              yield event;
            }
            if (!signal.aborted) throw cannot("follow the events", "exhausted", "too slow");
          },
        },
        engine,
        identity,
        logs,
        log: silentLog,
        intervalMs: INTERVAL_MS,
        firstSampleMs: parts.firstSampleMs,
        nowMs: () => clock.nowMs + skew.ms,
        monotonicMs: () => monotonic.ms,
        setTimer: clock.setTimer,
        onProofs: () => told.times++,
        observe: (observation) => observed.push(observation),
      });
      recorder.start();
    },
  });
  recorder.resume(Promise.resolve());
  const quiet = async () => {
    for (let i = 0; i < 3; i++) {
      await settle();
      await recorder.settled();
    }
  };
  await quiet();
  return {
    manager,
    engine,
    proxy,
    clock,
    skew,
    identity,
    recorder,
    logs,
    observed,
    quiet,
    told,
    cutOff: () => cutOff(),
    slow,
    async pass(ms: number) {
      monotonic.ms += ms;
      clock.advance(ms);
      await quiet();
    },
    bodies: async (id: string) => (await logs.lines(id)).map((line) => peekLine(line)!.body as ProofBody),
    async stop() {
      await recorder[Symbol.asyncDispose]();
      await manager[Symbol.asyncDispose]();
    },
  };
}

async function inTempDir(test: (dir: string) => Promise<void>): Promise<void> {
  const dir = await Deno.makeTempDir();
  try {
    await test(dir);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

Deno.test("proofs are written at start, interval, exit, restart and stop", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { manager, engine, clock, recorder, identity } = node;
    const workload = await manager.spawn(request());
    await node.quiet();
    await node.pass(INTERVAL_MS);
    await node.pass(INTERVAL_MS);
    engine.exit(workload.id, 3);
    await node.quiet();
    await node.pass(1_000);
    await node.pass(INTERVAL_MS);
    assert("body" in verifyMessage(workload.proof!, { claim: identity, workload: workload.id }));
    const stopping = manager.stop(workload.id);
    await drain(clock, stopping);
    await node.quiet();
    const bodies = await node.bodies(workload.id);
    assert.deepEqual(bodies.map(({ kind }) => kind), [
      "start",
      "interval",
      "interval",
      "exit",
      "start",
      "interval",
      "stop",
    ]);
    assert.deepEqual(bodies.map(({ generation }) => generation), [1, 1, 1, 1, 2, 2, 2]);
    assert.deepEqual(bodies.map(({ wall_ms }) => wall_ms), [0, 60_000, 120_000, 120_000, 0, 60_000, 60_000]);
    assert.deepEqual(bodies.map(({ measured }) => measured), [
      "live",
      "live",
      "live",
      "last",
      "live",
      "live",
      "last",
    ]);
    assert.deepEqual([bodies[2].cpu_us, bodies[3].exit_code, bodies[6].exit_code], [60_000_000, 3, 143]);
    const verdict = await recorder.verify(workload.id);
    assert(verdict.result === "VALID", JSON.stringify(verdict));
    assert.deepEqual([verdict.summary.count, verdict.summary.wallMs], [7, 180_000]);
    assert.equal(node.observed.filter(({ kind }) => kind === "generated").length, 7);
    assert(node.observed.some(({ kind }) => kind === "aggregated"));
    await node.stop();
  }));

Deno.test("the proofs of a workload that uses idle CPUs are valid", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { id } = await node.manager.spawn(request({ exceedsDefaults: true }));
    node.engine.use(id, { cpuUs: 4 * INTERVAL_MS * 1_000 });
    await node.pass(INTERVAL_MS);
    const verdict = await node.recorder.verify(id);
    assert.equal(verdict.result, "VALID", JSON.stringify(verdict));
    await node.stop();
  }));

Deno.test("the duration of a run excludes the sleep before it, also after a restart of the agent", () =>
  inTempDir(async (dir) => {
    const first = await startRecorder(dir);
    const { id, container } = await first.manager.spawn(request({ sleepAfterMs: 3 * INTERVAL_MS }));
    const { clock, engine, identity, proxy } = first;
    await first.pass(3 * INTERVAL_MS);
    await first.pass(100 * INTERVAL_MS);
    proxy.sleeping.held.get(container!.address!)!();
    await first.quiet();
    await first.pass(INTERVAL_MS);
    await first.stop();
    const second = await startRecorder(dir, { clock, engine, identity, proxy });
    await second.pass(INTERVAL_MS);
    engine.exit(id, 1);
    await second.quiet();
    await second.pass(1_000);
    await second.pass(INTERVAL_MS);
    const bodies = await second.bodies(id);
    const durations = (run: number) =>
      bodies.filter(({ generation }) => generation === run).map(({ wall_ms }) => wall_ms);
    assert.deepEqual(durations(2), [0, 60_000, 60_000, 120_000, 120_000]);
    assert.deepEqual(durations(3), [0, 60_000]);
    assert.equal((await second.recorder.verify(id)).result, "VALID");
    await second.stop();
  }));

Deno.test("a restarted agent continues the hash chain", () =>
  inTempDir(async (dir) => {
    const first = await startRecorder(dir);
    const [stays, ends, vanishes] = [
      await first.manager.spawn(request()),
      await first.manager.spawn(request({ ports: {} })),
      await first.manager.spawn(request({ ports: {} })),
    ];
    await first.quiet();
    await first.pass(INTERVAL_MS);
    await first.stop();
    const { clock, engine, identity, proxy } = first;
    clock.nowMs += 30_000;
    engine.exit(ends.id, 9);
    await engine.remove(vanishes.id);
    clock.nowMs += 30_000;
    const second = await startRecorder(dir, { clock, engine, identity, proxy });
    await second.pass(INTERVAL_MS);
    const kinds = async (id: string) => (await second.bodies(id)).map(({ kind }) => kind);
    assert.deepEqual(await kinds(stays.id), ["start", "interval", "resume", "interval"]);
    assert.deepEqual(await kinds(ends.id), ["start", "interval", "exit", "start"]);
    assert.deepEqual((await second.bodies(ends.id)).map(({ wall_ms }) => wall_ms).slice(0, 4), [
      0,
      60_000,
      90_000,
      0,
    ]);
    assert.deepEqual(await kinds(vanishes.id), ["start", "interval", "gone"]);
    assert.equal((await second.bodies(ends.id))[2].exit_code, 9);
    for (const { id } of [stays, ends, vanishes]) {
      const verdict = await second.recorder.verify(id);
      assert.equal(verdict.result, "VALID", JSON.stringify(verdict));
    }
    assert.equal((await second.bodies(stays.id))[3].wall_ms, 180_000);
    await second.stop();
    // A further restart does not record the end of the workload again.
    const third = await startRecorder(dir, { clock, engine, identity, proxy });
    assert.deepEqual(await kinds(vanishes.id), ["start", "interval", "gone"]);
    await third.stop();
  }));

Deno.test("the time after a power cut is not running time", () =>
  inTempDir(async (dir) => {
    const first = await startRecorder(dir);
    const { id } = await first.manager.spawn(request({ restart: "no" }));
    await first.quiet();
    await first.pass(INTERVAL_MS);
    await first.stop();
    const { clock, engine, identity, proxy } = first;
    await engine.end(id, { graceMs: 0 });
    clock.nowMs += 100 * INTERVAL_MS;
    const second = await startRecorder(dir, { clock, engine, identity, proxy });
    await second.pass(INTERVAL_MS);
    engine.failNext("metrics", cannot("measure", "not-found", "it is not running"));
    await drain(clock, second.manager.stop(id));
    await second.quiet();
    const { kind, wall_ms } = (await second.bodies(id)).at(-1)!;
    assert.deepEqual([kind, wall_ms], ["stop", INTERVAL_MS]);
    assert.equal((await second.recorder.verify(id)).result, "VALID");
    await second.stop();
  }));

Deno.test("a run that ends without an event counts until its final measurement", () => {
  const run = { generation: 1, pid: 0, hypervisorType: "runc" } as RunInfo;
  const tail = { body: firstBody("n1", { at_ms: 60_000, wall_ms: 60_000 }), hash: "" };
  const metrics = { atMs: 70_000, isLast: true } as ContainerMetrics;
  const stop = nextBody(run, { kind: "stop", nowMs: 900_000, sinceLastMs: 840_000, metrics }, tail);
  assert.equal(stop.wall_ms, 70_000);
});

Deno.test("a young run is measured each time that its age doubles", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir, { firstSampleMs: 1_000 });
    const { id } = await node.manager.spawn(request());
    await node.quiet();
    for (const seconds of [1, 1, 2, 4, 8, 16, 28, 4, 56]) await node.pass(seconds * 1_000);
    const ages = (await node.bodies(id)).map(({ wall_ms }) => wall_ms / 1_000);
    assert.deepEqual(ages, [0, 1, 2, 4, 8, 16, 32, 60, 120]);
    assert.equal((await node.recorder.verify(id)).result, "VALID");
    await node.stop();
  }));

Deno.test("a proof has the memory limit of a service that reserves less", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { id } = await node.manager.spawn(request({ exceedsDefaults: true, memory: 1_024 }));
    await node.quiet();
    assert.equal((await node.bodies(id))[0].memory_limit_bytes, 2 ** 30);
    await node.stop();
  }));

Deno.test("clock changes produce no contradicting proofs", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { id } = await node.manager.spawn(request());
    await node.quiet();
    await node.pass(INTERVAL_MS);
    for (const jumpMs of [-1_000_000, 50_000_000, -3_600_000]) {
      node.skew.ms += jumpMs;
      await node.pass(INTERVAL_MS);
    }
    node.engine.exit(id, 1);
    await node.quiet();
    const bodies = await node.bodies(id);
    assert.equal(bodies.length, 6);
    assert(bodies.every(({ at_ms }, i) => i === 0 || at_ms >= bodies[i - 1].at_ms));
    const verdict = await node.recorder.verify(id);
    assert.equal(verdict.result, "VALID", JSON.stringify(verdict));
    await node.stop();
  }));

Deno.test("missing measurements never decrease cumulative values", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { id } = await node.manager.spawn(request());
    await node.quiet();
    await node.pass(INTERVAL_MS);
    node.engine.failNext("metrics", cannot("call", "timeout", "no answer"));
    await node.pass(INTERVAL_MS);
    node.engine.use(id, { cpuUs: 5, memoryPeakBytes: undefined, memoryBytes: 7 });
    await node.pass(INTERVAL_MS);
    const [, second, third, fourth] = await node.bodies(id);
    assert.deepEqual([third.measured, third.cpu_us, third.wall_ms], ["none", second.cpu_us, 120_000]);
    assert.deepEqual([fourth.cpu_us, fourth.memory_bytes], [second.cpu_us, 7]);
    assert.equal((await node.recorder.verify(id)).result, "VALID");
    await node.stop();
  }));

Deno.test("running logs continue after a key rotation", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { id } = await node.manager.spawn(request());
    await node.quiet();
    await node.identity.rotate(1);
    await node.pass(INTERVAL_MS);
    const keys = (await node.logs.lines(id)).map((line) => peekLine(line)!.key);
    assert.equal(new Set(keys).size, 2);
    assert.equal((await node.recorder.verify(id)).result, "VALID");
    await node.stop();
  }));

Deno.test("a log modified or truncated on disk is detected", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { id } = await node.manager.spawn(request());
    await node.quiet();
    for (let i = 0; i < 3; i++) await node.pass(INTERVAL_MS);
    const path = `${dir}/proofs/${id}.jsonl`;
    const text = await Deno.readTextFile(path);
    assert.equal((await node.recorder.verify(id)).result, "VALID");
    assert.equal((await node.recorder.verify(id, { wantedHash: "0".repeat(64) })).result, "UNKNOWN");
    const lines = text.split("\n");
    const changes = [
      text.replace('"cpu_us":3', '"cpu_us":4'),
      lines.toSpliced(1, 1).join("\n"),
      lines.toSpliced(-2, 1).join("\n"),
    ];
    for (const changed of changes) {
      await Deno.writeTextFile(path, changed);
      assert.equal((await node.recorder.verify(id)).result, "INVALID");
    }
    await Deno.writeTextFile(path, text);
    assert.equal((await node.recorder.verify(id)).result, "VALID");
    await node.stop();
  }));

Deno.test("a failed write loses only that proof", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { id } = await node.manager.spawn(request());
    await node.quiet();
    await Deno.rename(`${dir}/proofs`, `${dir}/away`);
    await node.pass(INTERVAL_MS);
    assert.equal(node.observed.filter(({ kind }) => kind === "failed").length, 1);
    await Deno.rename(`${dir}/away`, `${dir}/proofs`);
    await node.pass(INTERVAL_MS);
    assert.deepEqual((await node.bodies(id)).map(({ seq }) => seq), [1, 2]);
    assert.equal((await node.recorder.verify(id)).result, "VALID");
    await node.stop();
  }));

Deno.test("logs of stopped workloads expire", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { id } = await node.manager.spawn(request());
    await node.quiet();
    await drain(node.clock, node.manager.stop(id));
    await node.quiet();
    assert.equal((await node.recorder.verify(id)).result, "VALID");
    // The file's modification time uses the machine's clock.
    node.clock.nowMs = Date.now() + 25 * 3_600_000;
    await node.pass(10 * INTERVAL_MS);
    assert.deepEqual(await node.logs.ids(), []);
    assert.equal((await node.recorder.verify(id)).result, "UNKNOWN");
    await node.stop();
  }));

Deno.test("a clock that is ahead lets no log expire before it is counted", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { id } = await node.manager.spawn(request());
    await node.pass(9 * INTERVAL_MS);
    await drain(node.clock, node.manager.stop(id));
    await node.quiet();
    node.skew.ms = Date.now() + 7 * 86_400_000;
    await node.pass(2 * INTERVAL_MS);
    assert.deepEqual(await node.logs.ids(), [id]);
    await node.pass(10 * INTERVAL_MS);
    assert.deepEqual(await node.logs.ids(), []);
    await node.stop();
  }));

Deno.test("no log expires right after a long downtime", () =>
  inTempDir(async (dir) => {
    const path = `${dir}/proofs/00000000000a.jsonl`;
    const identity = memoryIdentity();
    await Deno.mkdir(`${dir}/proofs`);
    await Deno.writeTextFile(path, `${testLog(identity, 1, () => ({ kind: "stop" }))[0]}\n`);
    const clock = new FakeClock();
    clock.nowMs = Date.now() + 25 * 3_600_000;
    const node = await startRecorder(dir, { identity, clock });
    await node.quiet();
    assert.deepEqual(await node.logs.ids(), ["00000000000a"]);
    await node.pass(10 * INTERVAL_MS);
    assert.deepEqual(await node.logs.ids(), []);
    await node.stop();
  }));

Deno.test("concurrent measurements are bounded", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    for (let i = 0; i < 3 * MAX_CONCURRENT_PROOFS; i++) {
      await node.manager.spawn(request({ ports: {}, milliCpus: 100 }));
    }
    await node.quiet();
    let atOnce = 0;
    let most = 0;
    const measure = node.engine.metrics.bind(node.engine);
    node.engine.metrics = async (id) => {
      most = Math.max(most, ++atOnce);
      await settle();
      atOnce--;
      return await measure(id);
    };
    await node.pass(INTERVAL_MS);
    for (const { id } of node.manager.list()) {
      while ((await node.bodies(id)).length < 2) await node.quiet();
    }
    assert.equal(most, MAX_CONCURRENT_PROOFS);
    // One notification announced all starts; that of the interval follows after its delay.
    assert.equal(node.told.times, 1);
    await node.pass(TELL_DELAY_MS);
    assert.equal(node.told.times, 2);
    await node.stop();
  }));

Deno.test("a run has one start proof even if the timer fires first", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { promise, resolve } = Promise.withResolvers<void>();
    node.slow.events = promise;
    const { id } = await node.manager.spawn(request());
    await node.pass(INTERVAL_MS);
    assert.deepEqual((await node.bodies(id)).map(({ kind }) => kind), ["start"]);
    resolve();
    await node.quiet();
    await node.pass(INTERVAL_MS);
    assert.deepEqual((await node.bodies(id)).map(({ kind }) => kind), ["start", "interval"]);
    assert.equal((await node.recorder.verify(id)).result, "VALID");
    await node.stop();
  }));

Deno.test("workloads that ended during a disconnect from the events are recorded", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { id } = await node.manager.spawn(request());
    await node.quiet();
    const { nodeId } = node.identity;
    assert.equal((await node.bodies(id))[0].node, nodeId);
    node.engine.exit(id, 1);
    await node.quiet();
    node.cutOff();
    await drain(node.clock, node.manager.stop(id));
    await node.quiet();
    await node.pass(1_000);
    await node.quiet();
    assert.deepEqual((await node.bodies(id)).map(({ kind }) => kind), ["start", "exit", "gone"]);
    assert.equal((await node.recorder.verify(id)).result, "VALID");
    await node.stop();
  }));

const parse = (fields: Parameters<typeof request>[0]) =>
  specObject(parseSpawn(request(fields), { reservedPorts: new Set(), nodeName: "n1" }));

Deno.test("the request in proofs omits arguments, and values of variables and labels", () => {
  const spec = parse({
    env: ["B=secret", "A=hidden"],
    args: ["--password=secret"],
    labels: { team: "secret" },
    name: "web",
  });
  const text = canonicalJson(spec);
  assert(!/secret|hidden/.test(text));
  assert.deepEqual(
    [spec.env_keys, spec.ports, spec.args, spec.label_keys],
    [["A", "B"], ["8080:80"], 1, [
      "team",
    ]],
  );
  assert.notEqual(
    hashOf(spec),
    hashOf(parse({ env: ["B=secret"], args: ["run"], labels: { team: "x" }, name: "web" })),
  );
});

Deno.test("long lists in a proof's request are hashed", () => {
  const keys = (length: number) => parse({ env: env(length) }).env_keys;
  const env = (length: number) => Array.from({ length }, (_, i) => `${String(i).padStart(125, "0")}=1`);
  const fitting = MAX_LIST_LENGTH / 128 - 1;
  assert.deepEqual(keys(fitting), env(fitting).map((entry) => entry.slice(0, -2)));
  assert.deepEqual(keys(fitting + 1), {
    sha256: hashOf(env(fitting + 1).map((entry) => entry.slice(0, -2))),
  });
  const spec = parse({ env: env(1_000) });
  assert(canonicalJson(spec).length < MAX_LINE_BYTES / 2);
});

Deno.test("proofs of a VM name the hypervisor of each run, and include its boot", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    const { manager, engine, clock } = node;
    engine.accelerator = "kvm";
    const workload = await manager.spawn(request({ runtime: { name: "vm" }, memory: 64 }));
    await node.quiet();
    engine.exit(workload.id, 3);
    await node.quiet();
    engine.accelerator = "emulation";
    const boot = Promise.withResolvers<void>();
    engine.onStep = () => boot.promise;
    await node.pass(1_000);
    await node.pass(5_000);
    boot.resolve();
    await node.quiet();
    const [first, exit, second] = await node.bodies(workload.id);
    await node.stop();
    assert.deepEqual([first.hypervisor_type, second.hypervisor_type], ["vm/qemu/kvm", "vm/qemu/emulation"]);
    assert.equal(first.memory_limit_bytes, vmMemory(64 << 20).totalBytes);
    assert.equal(second.started_at_ms, clock.nowMs - 5_000);
    assert.equal(contradictionBetween(exit, second), undefined);
    assert.match(contradictionBetween(exit, { ...second, hypervisor_type: "runc" })!, /hypervisor_type/);
    assert.match(
      contradictionBetween(first, { ...exit, hypervisor_type: second.hypervisor_type })!,
      /hypervisor_type/,
    );
  }));

Deno.test("proofs mark when a VM is suspended, and when it resumes", () =>
  inTempDir(async (dir) => {
    const node = await startRecorder(dir);
    node.engine.accelerator = "kvm";
    node.engine.suspendBlocker = undefined;
    const vm = request({ runtime: { name: "vm" }, memory: 64, sleepAfterMs: 3 * INTERVAL_MS });
    const { id, container } = await node.manager.spawn(vm);
    await node.pass(3 * INTERVAL_MS);
    await node.pass(100 * INTERVAL_MS);
    node.proxy.sleeping.held.get(container!.address!)!();
    await node.quiet();
    const marks = (await node.bodies(id)).slice(-2).map(({ kind, measured }) => [kind, measured]);
    assert.deepEqual(marks, [["interval", "last"], ["resume", "live"]]);
    assert.equal((await node.recorder.verify(id)).result, "VALID");
    await node.stop();
  }));

Deno.test("a sandbox's pause is not billed, also across a restart of the agent", () =>
  inTempDir(async (dir) => {
    const first = await startRecorder(dir);
    const member = request({ name: "base--0123456789ab", restart: "no", job: { pool: "base" } });
    const sandbox = await first.manager.spawn(member);
    sandbox.claimedAtMs = first.clock.nowMs;
    first.manager.publishClaim(sandbox);
    await first.pass(INTERVAL_MS);
    await first.pass(7_000);
    await first.manager.pauseSandbox(sandbox);
    await first.quiet();
    await first.pass(100 * INTERVAL_MS);
    await first.stop();
    const node = await startRecorder(dir, first);
    const adopted = node.manager.get(sandbox.id);
    adopted.claimedAtMs = sandbox.claimedAtMs;
    await node.pass(100 * INTERVAL_MS);
    await node.manager.resumeSandbox(adopted, 2 * INTERVAL_MS);
    await node.quiet();
    await node.pass(INTERVAL_MS);
    const ledger = new Ledger(
      "n1",
      { openFromMs: 0, open: [], lastDays: [] },
      { patternOf: () => undefined },
    );
    const bodies = await node.bodies(sandbox.id);
    for (const [at, next] of bodies.entries()) {
      ledger.addProof({ name: "base", ownedSinceMs: 0 }, { previous: bodies[at - 1], next });
    }
    const hours = ledger.state.open.flatMap(({ running_ms }) => running_ms);
    assert.equal(hours.reduce((sum, ms) => sum + ms), 2 * INTERVAL_MS + 7_000);
    assert.equal((await node.recorder.verify(sandbox.id)).result, "VALID");
    await node.stop();
  }));
