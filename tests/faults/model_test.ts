import assert from "node:assert/strict";
import { type Listed, Model, type NodeView, type Observation } from "./model.ts";
import { type Action, deal, type Round, Scheduler } from "./schedule.ts";

const ID = "aaaaaaaaaaaa";
const PAGE = { key: "w1", disk: "d1", boot: "b1" };
const LISTED: Listed = {
  key: "w1",
  id: ID,
  name: "db",
  node: "n1",
  status: "running",
  generation: 1,
  url: "http://w1",
};

function seen(view: Partial<NodeView> = {}, copies: [string, string[]][] = [[ID, ["n1"]]]): Observation {
  const whole = { alive: ["n1", "n2"], list: [LISTED], pages: new Map([[ID, PAGE]]) };
  return { copies: new Map(copies), views: [{ node: "n1", ...whole }, { node: "n2", ...whole, ...view }] };
}

function round(action: Action, victims: number[] = []): Round {
  return { steps: [{ atMs: 0, action }], victims };
}

const rules = (model: Model, observation: Observation) => model.check(observation).map(({ rule }) => rule);

const KINDS = ["a", "b", "c", "d"].map((name) => ({ name }));

function schedule(seed: number, kinds = KINDS) {
  const scheduler = new Scheduler(4);
  return deal(kinds, seed).take(25 * kinds.length).map(({ kind, random }) => {
    const steps = scheduler.next(random, {
      nodes: [0, 1, 3],
      services: ["plain", "postgres", "web"],
      mix: "all",
    });
    return { name: kind.name, actions: steps.map(({ action }) => action), next: random.float() };
  }).toArray();
}

Deno.test("a seed determines the schedule, which has every kind of round and action", () => {
  assert.deepEqual(schedule(7), schedule(7));
  assert.notDeepEqual(schedule(7), schedule(8));
  assert.deepEqual(schedule(7).slice(0, 4).map(({ name }) => name).sort(), ["a", "b", "c", "d"]);
  assert.equal(new Set(schedule(7).flatMap(({ actions }) => actions.map(({ kind }) => kind))).size, 17);
});

Deno.test("a round has the same operations and faults without the other kinds", () => {
  const ofKind = (kinds: typeof KINDS) =>
    schedule(7, kinds).filter(({ name }) => name === "c")
      .map(({ actions, next }) => [actions.filter((action) => "service" in action), next]);
  assert.deepEqual(ofKind([{ name: "c" }]), ofKind(KINDS));
});

Deno.test("the fault test's model reports each violated rule", () => {
  const model = new Model();
  model.spawned("w1", ID);
  assert.deepEqual(rules(model, seen()), []);
  assert.deepEqual(rules(model, seen({ alive: ["n2"] })), ["2e"]);
  assert.deepEqual(rules(model, seen({ list: [] })), ["2b"]);
  assert.deepEqual(rules(model, seen({ pages: new Map([[ID, "404 "]]) })), ["7a"]);
  assert.deepEqual(rules(model, seen({}, [[ID, ["n1", "n2"]]])), ["3c"]);
  assert.deepEqual(rules(model, seen({}, [])), ["3c"]);
  const other = { ...LISTED, id: "bbbbbbbbbbbb", key: "w2" };
  assert.deepEqual(rules(model, seen({ list: [LISTED, other] })), ["6g", "6f"]);
  model.uncertain.add("w2");
  assert.deepEqual(
    rules(model, seen({ list: [LISTED, { ...other, name: "" }] })),
    ["3c"],
    "the listed workload is wanted now",
  );
});

Deno.test("the fault test's model derives which workloads a round may affect", () => {
  const model = new Model();
  model.spawned("w1", ID);
  model.settle(seen());
  const another = { pages: new Map([[ID, { ...PAGE, boot: "b2" }]]) };
  const restarted = seen(another);
  restarted.views = restarted.views.map((view) => ({ ...view, ...another }));
  const after = (...begun: Parameters<typeof round>) => {
    model.begin(round(...begun));
    return [model.unaffected().length, ...rules(model, restarted)];
  };
  assert.deepEqual(after({ kind: "kill-containerd", node: 0 }), [1, "1b"]);
  assert.deepEqual(after({ kind: "kill-containerd", node: 0 }, [1]), [1, "1b"]);
  assert.deepEqual(after({ kind: "kill-containerd", node: 0 }, [0]), [0]);
  assert.deepEqual(after({ kind: "drain", node: 0, via: 1 }), [0]);
  assert.deepEqual(after({ kind: "move", workload: "w1", via: 1 }), [0]);
  assert.deepEqual(after({ kind: "kill-workload", workload: "w1" }), [0]);
  model.stopping("w1");
  assert.deepEqual(rules(model, seen()), ["3e", "3e", "3e"]);
  assert.deepEqual(rules(model, seen({ list: [] }, [])), ["3e"]);
});
