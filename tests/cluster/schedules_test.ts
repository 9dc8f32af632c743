import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { until } from "../support/until.ts";
import { startNodes, type TestNode } from "./nodes.ts";

const CREATE = "hypercore.v1.ScheduleService/Create";
const LIST = "cluster.services.api.ClusterService/List";
const SPAWN = "cluster.services.api.ClusterService/Spawn";
const STOP = "cluster.services.api.ClusterService/Stop";
const [KEY, OTHER_KEY] = [1, 2].map((fill) => new Uint8Array(32).fill(fill));
const HOUR_MS = 3_600_000;
const SECOND_MS = 1_000;

interface Listed {
  id: string;
  status: string;
  schedule?: { lastStatus?: string; lastProblem?: string; nextRunMs: string };
  sourceRequest: { name: string };
}

async function list(node: TestNode): Promise<Listed[]> {
  const { states } = await node.call(LIST, {}) as { states: { workloads?: Listed[] }[] };
  return states.flatMap(({ workloads = [] }) => workloads);
}

function alive({ running }: TestNode): number {
  return running.cluster.core.nodes().filter(({ life }) => life === "live").length;
}

Deno.test("a scheduled job runs at most once per due time, also in a partition", async () => {
  const startMs = Math.ceil(Date.now() / HOUR_MS) * HOUR_MS;
  let nowMs = startMs;
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ({
    isEnrolled: true,
    cluster: { key: KEY },
    parts: { scheduleClock: () => nowMs },
  }));
  const { nodes } = cluster;
  const [n1, n2, n3] = nodes;
  const { events } = n2.running.cluster;
  const notes: string[] = [];
  const closing = new AbortController();
  const reading = (async () => {
    for await (const { event } of events.watch(closing.signal)) {
      if (event?.case === "note") notes.push(event.value!);
    }
  })();
  /** Sets the time and lets all given nodes act at the same time, as if the others had not. */
  const checkAt = async (ms: number, among: readonly TestNode[] = nodes) => {
    nowMs = ms;
    await Promise.all(among.map(({ running }) => running.scheduler.check()));
  };
  const runs = async () => {
    const all = await Promise.all(nodes.map(({ engine }) => engine.list()));
    return all.flatMap((containers, i) =>
      containers.map(({ id, status }) => ({ id, status, node: nodes[i] }))
    );
  };

  const request = { imageRef: "backup:1", name: "backup", env: ["KEY=secret"] };
  const { id } = await n3.call(CREATE, { cron: "@hourly", request });
  await until(
    "all know it",
    () => nodes.every(({ running }) => running.records.list("schedule/").length === 1),
  );
  await assert.rejects(
    n1.call(SPAWN, { imageRef: "a:1", name: "backup" }),
    /the name "backup" belongs to schedule/,
  );
  await assert.rejects(n1.call(CREATE, { cron: "@daily", request }), /the name "backup" belongs to schedule/);

  await checkAt(startMs + HOUR_MS - 1);
  assert.deepEqual(await runs(), []);
  const forward = ["port-forward", "backup", ":80", "--api", `127.0.0.1:${n1.running.apiAddress.port}`];
  assert.match((await runCli(forward)).err, /Cannot forward to "backup": the schedule has no run/);
  await checkAt(startMs + HOUR_MS + 30 * SECOND_MS);
  await checkAt(startMs + HOUR_MS + 40 * SECOND_MS);
  const [first, ...others] = await runs();
  assert.deepEqual(others, []);
  await until("n1 lists the run", async () => (await list(n1)).some(({ id }) => id === first.id));
  let interrupt = () => {};
  const forwarded = await runCli(forward, {
    onListen: (_, raise) => interrupt = raise,
    onOut: () => interrupt(),
  });
  assert.match(forwarded.out, /-> backup:80/);

  await checkAt(startMs + 2 * HOUR_MS + 30 * SECOND_MS);
  await until(
    "the missed run is reported",
    () => notes.some((note) => /"backup" missed a run.*has not finished/.test(note)),
  );
  assert.equal((await runs()).length, 1);
  first.node.engine.exit(first.id, 0);
  await until("it is completed", async () => (await list(n1)).some(({ status }) => status === "completed"));

  n3.running.cluster.membership.serf.replaceKeys([OTHER_KEY]);
  await until("they miss each other", () => alive(n1) === 2 && alive(n2) === 2 && alive(n3) === 1);
  const onN3 = (await n3.engine.list()).length;
  await checkAt(startMs + 3 * HOUR_MS + 30 * SECOND_MS, [n3]);
  assert.equal((await n3.engine.list()).length, onN3, "the smaller side starts nothing");
  await checkAt(startMs + 3 * HOUR_MS + 40 * SECOND_MS);
  assert.equal((await runs()).length, 2);
  await until("it is listed with its next and last run", async () => {
    const { status, schedule } = (await list(n1)).find((each) => each.id === id)!;
    return status === "scheduled" && schedule?.lastStatus === "running" &&
      Number(schedule.nextRunMs) === startMs + 4 * HOUR_MS;
  });

  await n1.call(STOP, { id: "backup" });
  await until(
    "n2 knows that it was removed",
    () => n2.running.records.list("schedule/").length === 0,
  );
  await checkAt(startMs + 4 * HOUR_MS + 30 * SECOND_MS, [n1, n2]);
  assert.deepEqual(
    (await runs()).filter(({ node }) => node !== n3),
    [],
    "its runs are removed, and none starts",
  );
  closing.abort();
  await reading;
});
