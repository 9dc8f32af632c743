import assert from "node:assert/strict";
import { Visibility } from "../../../proto/gen/hypercore/v1/history_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { replica, Witness } from "./core/testing.ts";
import { Recorder, type RecorderOptions, TICK_MS } from "./recorder.ts";

/** What a joining node has got of the application "shop". */
interface Arrived {
  isInformed?: boolean;
  hasReplica?: boolean;
  record?: { isRemoving: boolean };
  serving?: string;
}

/** Starts a recorder whose store has the open incident of a witness. `seen` has that incident, and counts the questions to other nodes. */
function started(
  { incidents: [incident] }: Witness,
  { isInformed = true, hasReplica = false, record, serving }: Arrived = {},
) {
  const errors: unknown[] = [], seen = { incident, questions: 0 };
  const recorder = new Recorder(fake<RecorderOptions>({
    nodeName: "n4",
    startedMs: 0,
    nowMs: () => Date.now(),
    respawns: true,
    wasProxyAdopted: false,
    core: { list: () => [], replicas: () => hasReplica ? [{}] : [], reads: { instances: () => [] } },
    apps: {
      names: new Set<string>(),
      idsOf: () => [],
      record: () => record,
      revisions: { get: () => undefined },
      rollout: () =>
        serving === undefined ? undefined : {
          value: {
            revision: serving,
            serving,
            phase: "done",
            problem: "",
            failures: [],
            addedIds: [],
            completedIds: [],
            suspendedIds: [],
            leftStoppedIds: [],
            changedAtMs: 0n,
          },
        },
    },
    store: {
      incidents: () => [seen.incident],
      putIncident: (each) => void (seen.incident = each),
      cover: () => {},
    },
    seesCluster: () => true,
    isInformed: () => isInformed,
    askOthers: () => void seen.questions++,
    log: { error: (...line) => void errors.push(line) },
  }));
  recorder.start(undefined);
  assert.deepEqual(errors, []);
  return Object.assign(recorder, { seen });
}

/** Returns the outcome of an open incident that a node has fetched, after the node has looked at its application. */
function outcomeWith(arrived: Arrived): string {
  using recorder = started(new Witness().sees(10, { web: [replica({ health: "unhealthy" })] }), arrived);
  const { endedAtMs, outcome } = recorder.seen.incident;
  return endedAtMs === 0 ? "open" : outcome;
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

Deno.test("a node asks the others again after the end of an absence that it saw alone", async () => {
  using time = new FakeTime();
  const web = [replica({ absence: { kind: "node-down", sinceMs: 5_000 } })];
  for (
    const [visibility, expected] of [[Visibility.MINORITY, [1, 2, 2]], [Visibility.FULL, [1, 1, 1]]] as const
  ) {
    using recorder = started(Object.assign(new Witness(), { visibility }).sees(10, { web }));
    const questions = [];
    for (let i = 0; i < expected.length; i++) {
      recorder.tick(0);
      questions.push(recorder.seen.questions);
      await time.tick(TICK_MS);
    }
    assert.deepEqual(questions, expected);
  }
});
