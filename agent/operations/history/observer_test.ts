import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import type { Life } from "../../cluster/core/state_table.ts";
import { awaitsState } from "./core/observation.ts";
import { replica, told, Witness } from "./core/testing.ts";
import { Observer, type ObserverOptions } from "./observer.ts";

Deno.test("without its agent, HTTP works only as long as both proxy and volume do", () => {
  const workedMs = (answeredMs: number | undefined, state: object = {}) => {
    const workload = { ...replica({ request: { replica: undefined } }).instance!.state, ...state };
    const reads = {
      instances: () => [{ nodeId: "1", nodeName: "n1", isLive: false, workload }],
      presence: () => ({ life: "failed" as const, lastAliveMs: 1 }),
    };
    const core = { reads, agentlessProxy: () => ({ isUp: false, answeredMs }), unattendedWriteMs: () => 5 };
    const observer = new Observer(fake<ObserverOptions>({ core, apps: { record: () => undefined } }));
    return observer.observe("w1", 9).services[0].replicas[0].instance?.absence?.workedMs;
  };
  assert.deepEqual([3, 7, undefined].map((ms) => workedMs(ms, { mirrored: true })), [3, 5, undefined]);
  assert.deepEqual([workedMs(7), workedMs(7, { status: "sleeping" })], [7, undefined]);
});

/** Returns a view of the workload "w1" on n1 that a test can change, and a function that observes it at a time in seconds. */
function watched(options: Partial<ObserverOptions> = {}) {
  const stateOf = (startedAtMs: bigint) =>
    replica({ startedAtMs, request: { replica: undefined } }).instance!.state;
  const view = {
    life: "live" as Life,
    isUnconfirmed: false,
    lastAliveMs: 10_000 as number | undefined,
    workload: stateOf(1n),
  };
  const reads = {
    instances: () => [{ nodeId: "1", nodeName: "n1", isLive: view.life === "live", workload: view.workload }],
    presence: () => view,
  };
  const defaults = {
    core: { reads, agentlessProxy: () => ({ isUp: false }) },
    apps: { record: () => undefined },
    wasProxyAdopted: false,
  };
  const observer = new Observer(
    fake<ObserverOptions>({ ...defaults, lastRun: undefined, startedMs: 0, ...options }),
  );
  const witness = new Witness();
  const look = (atSeconds: number, change: Partial<typeof view> = {}) => {
    Object.assign(view, change);
    const observation = observer.observe("w1", atSeconds * 1000);
    witness.sees(atSeconds, { web: [...observation.services[0].replicas] });
    return observation;
  };
  return { look, witness, stateOf };
}

Deno.test("the state from before a reboot does not end the absence of a node", () => {
  const { look, witness, stateOf } = watched();
  look(15, { life: "failed", isUnconfirmed: true });
  assert.ok(awaitsState(look(60, { life: "live" })));
  assert.match(told(witness, 60)[0], /^10- /);
  look(64, { workload: stateOf(63_000n) });
  assert.deepEqual(told(witness), [
    `10-64 Node n1, which ran "web", stopped responding. There was no failover: n1 came back and started "web" again. ` +
    `web: down for up to 54 s.`,
  ]);
});

Deno.test("a state that its node has confirmed ends the absence, and a missed update begins none", () => {
  const { look, witness } = watched();
  look(15, { life: "failed", isUnconfirmed: true });
  look(60, { life: "live" });
  assert.ok(!awaitsState(look(61, { isUnconfirmed: false })));
  look(70, { isUnconfirmed: true });
  assert.match(told(witness).join(), /^10-61 .* "web" kept running there, and n1 came back\. [^,]*$/);
});

Deno.test("an agent that had left before this one started is absent since this one's last run", () => {
  const { look, witness } = watched({ startedMs: 34_000, lastRun: { untilMs: 10_000, wasStopped: true } });
  look(35, { life: "left", lastAliveMs: undefined });
  look(36, { life: "live" });
  assert.match(told(witness)[0], /^10-36 .* web: no response to HTTP requests for up to 26 s.$/);
});
