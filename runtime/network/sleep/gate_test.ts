import assert from "node:assert/strict";
import { until } from "../../../tests/support/until.ts";
import { Gate, type GateOptions, MAX_HELD_PACKETS, MAX_PROBED_PORTS } from "./gate.ts";

/** Returns the gate of a sleeping workload that by default never listens, and the verdicts on its packets. */
async function sleeping(timeoutMs: number, probe: GateOptions["probe"] = () => Promise.resolve([])) {
  const gate = new Gate("10.0.0.2", {
    timeoutMs,
    measure: () => Promise.resolve({ inUse: 0, idleMs: Infinity }),
    probe,
    onOpened() {},
    onDisposed() {},
  });
  await gate.hold(() => {});
  const verdicts: string[] = [];
  const connect = (from: number, port = 80) =>
    gate.receive({
      protocol: "tcp",
      client: `10.0.0.3:${from}`,
      address: gate.address,
      port,
      decide: (verdict) => verdicts.push(`${verdict} ${from}`),
    });
  return { gate, verdicts, connect, [Symbol.dispose]: () => gate[Symbol.dispose]() };
}

Deno.test("rule 8: the packets that wait for a workload are limited, and repeated ones count once", async () => {
  using test = await sleeping(600_000);
  for (let from = 1; from <= MAX_HELD_PACKETS; from++) test.connect(from);
  test.connect(7);
  test.connect(MAX_HELD_PACKETS + 1);
  assert.deepEqual(test.verdicts, ["drop 7", "drop 1"]);
  assert.equal((await test.gate.use()).inUse, MAX_HELD_PACKETS);
});

Deno.test("rule 8: few ports are probed at once, and each gets its turn", async () => {
  const last = 3 * MAX_PROBED_PORTS, counts: number[] = [];
  using test = await sleeping(600_000, (ports): Promise<number[]> => {
    counts.push(ports.length);
    return Promise.resolve(ports.includes(last) || test.verdicts.length > 0 ? [...ports] : []);
  });
  for (let port = 1; port <= last; port++) test.connect(port, port);
  test.gate.release();
  await until("all pass", () => test.verdicts.length === last);
  assert.equal(Math.max(...counts), MAX_PROBED_PORTS);
});

Deno.test("connections wait for a limited time, and a woken workload is no longer held after it", async () => {
  using test = await sleeping(10);
  test.connect(1);
  await until("the wait ends", () => test.verdicts.length === 1);
  test.gate.release();
  await until("the gate is open", () => test.gate.state.kind === "awake");
  test.connect(2);
  assert.deepEqual(test.verdicts, ["accept 1", "accept 2"]);
});
