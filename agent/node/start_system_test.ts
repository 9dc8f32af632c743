import assert from "node:assert/strict";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { fakeMachine, TEST_CONFIG } from "../../tests/cluster/nodes.ts";
import { until } from "../../tests/support/until.ts";
import { OwnSubnet } from "../cluster/subnets/own_subnet.ts";
import { request, startManager } from "../workloads/testing.ts";
import { startNode } from "./mod.ts";

const WORKLOADS = 50;

Deno.test("a restarted node asks nothing about single containers until it serves", async () => {
  const engine = new MemoryEngine();
  {
    await using manager = (await startManager({ engine })).manager;
    for (let i = 0; i < WORKLOADS; i++) await manager.spawn(request({ memory: 4, milliCpus: 10, ports: {} }));
  }
  const calls = { list: 0, get: 0, metrics: 0, diskUsage: 0 };
  for (const name of Object.keys(calls) as (keyof typeof calls)[]) {
    const method = engine[name];
    Object.assign(engine, {
      [name]: (...args: unknown[]) => (calls[name]++, Reflect.apply(method, engine, args)),
    });
  }
  await using stack = new AsyncDisposableStack();
  const dataDir = stack.adopt(
    await Deno.makeTempDir({ prefix: "hc-node-" }),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const config = { ...TEST_CONFIG, dataDir, stateDir: dataDir };
  const ownSubnet = await OwnSubnet.open(config, { routes: [] });
  stack.use(
    await startNode(config, { ...fakeMachine(), engine, ownSubnet }, new AbortController().signal),
  );
  assert.deepEqual(calls, { list: 1, get: 0, metrics: 0, diskUsage: 0 });
  await until(
    "each has a proof and is measured",
    () => calls.metrics >= WORKLOADS && calls.diskUsage >= WORKLOADS,
  );
});
