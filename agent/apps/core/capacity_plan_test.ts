import assert from "node:assert/strict";
import { type NewReplica, planCapacity } from "./capacity_plan.ts";
import { type Services, servicesOf } from "./testing.ts";

const usage = (mib: number, workloads = 1) => ({
  memoryBytes: mib * 2 ** 20,
  milliCpus: 0,
  workloads,
  addresses: workloads,
});

/** Returns a replica of a service with the same name. `on` are the nodes that take it. */
function replica(
  id: string,
  mib: number,
  { on = ["n1", "n2"], ...keys }: Partial<Services[string]> & { on?: string[] } = {},
): NewReplica {
  const [service] = servicesOf({ [id]: { image: "web:1", ...keys } });
  return { id, service, needs: usage(mib), nodeIds: on, preferenceOf: () => 0 };
}

/** Plans for two nodes with 100 MiB each. Throws the problem. */
function plan(...replicas: NewReplica[]) {
  const result = planCapacity(replicas, {
    freeCapacities: new Map(["n1", "n2"].map((id) => [id, usage(100, 100)])),
    nameOf: (id) => id,
  });
  if ("problem" in result) throw new Error(result.problem);
  return result;
}

Deno.test("nodes are planned only if some order of the starts lacks capacity", () => {
  assert.deepEqual(plan(replica("a", 40), replica("b", 40), replica("c", 40)).plannedNodes, {});
  assert.deepEqual(plan(replica("a", 40), replica("b", 40), replica("c", 70)).plannedNodes, {
    a: "n2",
    b: "n2",
    c: "n1",
  });
  assert.deepEqual(plan(replica("a", 60), replica("b", 60, { on: ["n1"] })).plannedNodes, {
    a: "n2",
    b: "n1",
  });
});

Deno.test("the search for capacity backtracks, and gives up on hopeless cases", () => {
  const sized = (sizes: number[]) => sizes.map((mib, i) => replica(`s${i}`, mib));
  plan(...sized([45, 45, 30, 30, 25, 25]));
  plan(...sized([50, 50, 34, 33, 33]));
  assert.throws(
    () => plan(...sized(Array(67).fill(3))),
    /201 MiB, and do not fit.*n1 has 0 vCPUs and 100 MiB left/,
  );
});

Deno.test("a lack of capacity is reported with the remedy of what is missing", () => {
  const problem = (capacity: object) => {
    const freeCapacities = new Map([["n1", {
      ...usage(100, 100),
      addressRemedy: "enlarge the pool",
      ...capacity,
    }]]);
    const needs = { ...usage(1), milliCpus: 1000 };
    const replicas = ["a", "b"].map((name) => ({ ...replica(name, 1, { on: ["n1"] }), needs }));
    return Object.values(planCapacity(replicas, { freeCapacities, nameOf: (id) => id })).join();
  };
  assert.match(
    problem({ milliCpus: 1000 }),
    /MiB left\); lower --cpu or a microVM's cpus, or raise the agent's --vcpu-limit; or stop/,
  );
  assert.match(
    problem({ milliCpus: 2000, addresses: 1 }),
    /only 1 of the 2 addresses that they need\); enlarge the pool; or stop/,
  );
});

Deno.test("services that share a volume need one node that takes them all", () => {
  const volume = "data", a = replica("a", 60, { volume });
  assert.deepEqual(plan(a, replica("b", 10, { volume, on: ["n2"] })), {
    plannedNodes: { a: "n2", b: "n2" },
    volumeNodes: { data: "n2" },
  });
  assert.throws(() => plan(a, replica("b", 60, { volume })), /120 MiB on one node/);
  assert.throws(
    () => plan({ ...a, nodeIds: ["n1"] }, replica("b", 1, { volume, on: ["n2"] })),
    /"a", "b" share data/,
  );
});

Deno.test("a new volume goes to the node that the policies prefer", () => {
  const db = { ...replica("db", 10, { volume: "data" }), preferenceOf: (id: string) => Number(id === "n2") };
  assert.deepEqual(plan(db).volumeNodes, { data: "n2" });
});

Deno.test("a job leaves its capacity to the services that wait for it", () => {
  const on = ["n1"], job = replica("job", 70, { on });
  plan(job, replica("web", 70, { on, dependsOn: [{ service: "job", condition: "completed" }] }));
  assert.throws(() => plan(job, replica("web", 70, { on })), /do not fit/);
});

Deno.test("the new volumes of a stateful set go to different nodes", () => {
  const members = ["a", "b"].map((name) => replica(name, 10, { volume: name, image: `redis:${name}` }));
  assert.deepEqual(plan(replica("large", 50, { on: ["n2"] }), ...members).volumeNodes, { a: "n1", b: "n2" });
});

Deno.test("a plan spreads replicas before it follows the policies", () => {
  const web = { ...replica("web", 10), preferenceOf: (id: string) => Number(id === "n2") };
  const result = planCapacity([web, { ...web, id: "web2" }], {
    freeCapacities: new Map(["n1", "n2"].map((id) => [id, usage(100, 100)])),
    nameOf: (id) => id,
    plansAll: true,
  });
  assert.partialDeepStrictEqual(result, { plannedNodes: { web: "n2", web2: "n1" } });
});

Deno.test("max_replicas_per_node counts the replicas that stay, and those that share a volume", () => {
  const replicas = (
    count: number,
    { keptNodeIds = [] as string[], volume = undefined as string | undefined },
  ) => {
    const web = { ...replica("web", 1, { volume }), keptNodeIds };
    web.service.template.maxPerNode = 2;
    return Array.from({ length: count }, (_, at) => ({ ...web, id: `web${at}` }));
  };
  plan(...replicas(4, {}));
  assert.throws(
    () => plan(...replicas(5, {})),
    /room for 4 of the 5 new replicas of "web"; raise it, or add/,
  );
  assert.throws(() => plan(...replicas(2, { keptNodeIds: ["n1", "n2", "n2"] })), /room for 1 of the 2/);
  assert.throws(() => plan(...replicas(3, { volume: "data" })), /room for 2 of the 3 .* they share data/);
});
