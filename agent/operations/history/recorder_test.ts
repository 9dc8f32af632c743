import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { replica, Witness } from "./core/testing.ts";
import { Recorder, type RecorderOptions } from "./recorder.ts";

/** What a joining node has got of the application "shop". */
interface Arrived {
  isInformed?: boolean;
  hasReplica?: boolean;
  record?: { isRemoving: boolean };
  serving?: string;
}

/** Returns the outcome of an open incident that a node has fetched, after the node has looked at its application. */
function outcomeWith({ isInformed = true, hasReplica = false, record, serving }: Arrived): string {
  let [incident] = new Witness().sees(10, { web: [replica({ health: "unhealthy" })] }).incidents;
  const errors: unknown[] = [];
  using recorder = new Recorder(fake<RecorderOptions>({
    nodeName: "n4",
    startedMs: 0,
    respawns: true,
    hasBypasses: false,
    core: { list: () => [], replicas: () => hasReplica ? [{}] : [], reads: { instances: () => [] } },
    apps: {
      names: new Set<string>(),
      idsOf: () => [],
      record: () => record,
      revision: () => undefined,
      rollout: () =>
        serving === undefined ? undefined : {
          value: {
            revision: serving,
            serving,
            phase: "done",
            problem: "",
            addedIds: [],
            completedIds: [],
            suspendedIds: [],
            changedAtMs: 0n,
          },
        },
    },
    store: { incidents: () => [incident], putIncident: (each) => void (incident = each), cover: () => {} },
    seesCluster: () => true,
    isInformed: () => isInformed,
    onReturn: () => {},
    log: { error: (...line) => void errors.push(line) },
  }));
  recorder.start(undefined);
  assert.deepEqual(errors, []);
  return incident.endedAtMs === 0 ? "open" : incident.outcome;
}

Deno.test("a fetched incident stays open until the records of its application have arrived", () => {
  const record = { isRemoving: false };
  for (const arrived of [{ isInformed: false }, { hasReplica: true }, { record }, { record, serving: "1" }]) {
    assert.equal(outcomeWith(arrived), "open", JSON.stringify(arrived));
  }
});

Deno.test("a fetched incident ends if its application was removed", () => {
  assert.equal(outcomeWith({}), "removed");
  assert.equal(outcomeWith({ record: { isRemoving: true }, hasReplica: true }), "removed");
});
