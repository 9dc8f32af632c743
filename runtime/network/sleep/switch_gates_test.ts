import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { passGates } from "./gate.ts";
import { HEALTH_WAIT_MS, RELEASE_DELAY_MS, SWITCH_WAIT_MS, SwitchGates, type Wait } from "./switch_gates.ts";

const address = "10.0.0.2", clients = ["10.0.0.3"];

/** Returns gates with one wait and one connection, and the verdicts on its packets. The container listens on port 80. */
function waiting(wait: Wait, port = 80) {
  const gates = new SwitchGates({
    probe: (_, ports) => Promise.resolve(ports.filter((each) => each === 80)),
    onOpened() {},
  });
  const verdicts: string[] = [], decide = (verdict: string) => void verdicts.push(verdict);
  const isTranslated = wait.kind === "start";
  const packet = { protocol: "tcp", client: "10.0.0.3:1", address, port, isTranslated, decide } as const;
  const send = () => passGates(packet, gates.gatesOf(packet));
  gates.add("names", [wait]);
  send();
  return Object.assign(gates, { verdicts, send });
}

Deno.test("a connection waits for a limited time, however often its client tries", async () => {
  using time = new FakeTime();
  using gates = waiting({ kind: "address", address, clients });
  await time.tick(SWITCH_WAIT_MS - 1);
  gates.send();
  assert.deepEqual(gates.verdicts, ["drop"]);
  await time.tick(1);
  assert.deepEqual(gates.verdicts, ["drop", "accept"]);
});

Deno.test("only its source ends a wait, and one that returns at once goes on", async () => {
  using time = new FakeTime();
  const wait = { kind: "port", hostPort: 79, count: 2, spared: [] } as const;
  using gates = waiting(wait);
  gates.retain("names", []);
  gates.add("names", [wait]);
  gates.retain("ports", []);
  await time.tick(RELEASE_DELAY_MS);
  assert.deepEqual(gates.verdicts, []);
  gates.retain("names", []);
  await time.tick(RELEASE_DELAY_MS);
  assert.deepEqual([gates.verdicts, gates.active()], [["accept"], []]);
});

Deno.test("a container that listens gets a short time to become healthy", async () => {
  using time = new FakeTime();
  const wait = { kind: "start", address, clients, awaitsHealth: true } as const;
  using healthy = waiting(wait), needsClient = waiting(wait);
  await time.tick(HEALTH_WAIT_MS / 4);
  healthy.add("names", [{ ...wait, awaitsHealth: false }]);
  await time.tick(HEALTH_WAIT_MS / 4);
  assert.deepEqual([healthy.verdicts, needsClient.verdicts], [["accept"], []]);
  await time.tick(HEALTH_WAIT_MS);
  assert.deepEqual(needsClient.verdicts, ["accept"]);
});

Deno.test("a port on which a new container never listens is no longer held", async () => {
  using time = new FakeTime();
  using gates = waiting({ kind: "start", address }, 81);
  await time.tick(SWITCH_WAIT_MS - 1);
  assert.deepEqual(gates.verdicts, []);
  await time.tick(1_000);
  assert.deepEqual([gates.verdicts, gates.active()], [["accept"], []]);
});

Deno.test("two new containers do not wait for each other", async () => {
  using time = new FakeTime();
  using gates = waiting({ kind: "start", address, clients }, 81);
  gates.add("names", [{ kind: "start", address: clients[0], clients: [address] }]);
  const back = { protocol: "tcp", address: clients[0], port: 81, isTranslated: true, decide() {} } as const;
  assert.deepEqual([gates.gatesOf({ ...back, client: "10.0.0.4:1" }).length, gates.verdicts], [1, []]);
  assert.deepEqual([gates.gatesOf({ ...back, client: `${address}:1` }), gates.verdicts], [[], ["accept"]]);
  await time.tick(1_000);
});
