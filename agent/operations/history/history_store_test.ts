import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { createContextValues, type HandlerContext, type ServiceImpl } from "@connectrpc/connect";
import {
  FillGapsRequestSchema,
  type HistoryService,
  ListEventsRequestSchema,
  ListIncidentsRequestSchema,
  StoredEventSchema,
  StoredIncidentSchema,
  Visibility,
} from "../../../proto/gen/hypercore/v1/history_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { chooseSources, historyForPeers } from "./catch_up.ts";
import { MAX_EVENT_FILE_BYTES, MAX_EVENT_LEAD_MS, MAX_HISTORY_AGE_MS, MAX_INCIDENTS } from "./core/limits.ts";
import { clusterEvent, storedEvent } from "./core/past_events.ts";
import { keptEvents, keptIncidents } from "./core/retention.ts";
import { historyApi, MAX_EVENT_NAMES, MAX_LISTED_EVENTS, MAX_LISTED_INCIDENTS } from "./history_service.ts";
import { HistoryStore } from "./history_store.ts";

const NOW_MS = Date.now();
const CONTEXT = fake<HandlerContext>({ values: createContextValues() });

const event = (name: string, detail = "", atMs = NOW_MS) =>
  create(StoredEventSchema, { atMs, node: "n1", name, kind: "workload", what: "exited", detail });
const incident = (name: string, startedAtMs: number, endedAtMs = startedAtMs + 1) =>
  create(StoredIncidentSchema, {
    subject: name,
    name,
    service: "web",
    kind: "crash",
    startedAtMs,
    endedAtMs,
    replicas: { w1: 0 },
  });

async function directory() {
  const dir = await Deno.makeTempDir();
  return {
    dir,
    async open(nowMs = Date.now) {
      const store = new HistoryStore(dir, { nowMs, log: silentLog });
      return Object.assign(store, { lastRun: await store.load() });
    },
    [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }),
  };
}

Deno.test("a crash loop displaces no events or incidents but its own", async () => {
  await using files = await directory();
  const quiet = ["blog/web.1", "shop/db.1", "single", ""].map((name) => event(name));
  for (let round = 0; round < 3; round++) {
    await using store = await files.open();
    if (round === 0) quiet.forEach((each) => store.addEvent(each));
    if (round === 0) store.putIncident(incident("blog", NOW_MS - 86_400_000));
    for (let n = 0; n < MAX_EVENT_FILE_BYTES / 1_000; n++) {
      store.addEvent(event("shop/web.1", `${round}`.padEnd(500)));
    }
    for (let n = 0; n < MAX_INCIDENTS / 2; n++) {
      store.putIncident(incident("shop", NOW_MS - 9_000 + round * 2_000 + n));
    }
  }
  await using store = await files.open();
  const events = await store.events();
  assert.ok((await Deno.stat(`${files.dir}/events.jsonl`)).size <= MAX_EVENT_FILE_BYTES);
  assert.deepEqual(events.slice(0, quiet.length), quiet);
  assert.deepEqual([events.at(quiet.length)!.detail[0], events.at(-1)!.detail[0]], ["1", "2"]);
  assert.deepEqual([store.incidents("blog").length, store.incidents("shop").length], [1, MAX_INCIDENTS - 1]);
});

Deno.test("thousands of sandboxes displace no application, and old entries are forgotten", () => {
  const sandboxes = Array.from({ length: 5_000 }, (_, n) => event(`box-${n}`)),
    oldMs = NOW_MS - MAX_HISTORY_AGE_MS - 2;
  const kept = keptEvents([event("old/web.1", "", oldMs), event("blog/web.1"), ...sandboxes], {
    maxBytes: 20_000,
    nowMs: NOW_MS,
  });
  assert.deepEqual([kept[0], kept.at(-1)!].map((line) => JSON.parse(line).name), ["blog/web.1", "box-4999"]);
  const old = Array.from({ length: MAX_INCIDENTS }, () => incident("a", oldMs));
  assert.deepEqual(keptIncidents(old, { nowMs: NOW_MS }), old, "the clock may be ahead");
  assert.deepEqual(
    keptIncidents([...old, incident("b", oldMs, 0)], { nowMs: NOW_MS }).map(({ name }) => name),
    ["b"],
  );
});

Deno.test("a scope displaces no history of others, however many names it uses", () => {
  const retention = { nowMs: NOW_MS, scopeOf: (name: string) => /^acme-/.test(name) ? "acme-*" : undefined };
  const many = <T>(length: number, make: (n: number) => T) => Array.from({ length }, (_, n) => make(n));
  const quiet = [...many(20, () => event("blog/web.1")), ...many(20, () => event("single"))];
  const noise = many(4_000, (n) => event(n % 2 ? `acme-${n}/web.1` : `acme-box-${n}`));
  const kept = keptEvents([...quiet, ...noise], { ...retention, maxBytes: 20_000 });
  assert.equal(kept.filter((line) => !line.includes("acme")).length, quiet.length);
  const crashes = [
    ...many(20, (n) => incident("blog", NOW_MS - 9_000 + n)),
    ...many(MAX_INCIDENTS, (n) => incident(`acme-${n % 250}`, NOW_MS - 5_000 + n)),
  ];
  assert.equal(keptIncidents(crashes, retention).filter(({ name }) => name === "blog").length, 20);
});

Deno.test("a history is read again after a stop or a crash, despite a broken line", async () => {
  await using files = await directory();
  {
    await using store = await files.open();
    assert.equal(store.lastRun, undefined);
    store.cover(1_000, Visibility.FULL);
    store.addEvent(event("a"));
    for (const count of [1, 2]) store.putIncident({ ...incident("shop", NOW_MS, 0), count });
  }
  await Deno.writeTextFile(`${files.dir}/events.jsonl`, '{"atMs":', { append: true });
  {
    await using store = await files.open();
    assert.equal(store.lastRun?.wasStopped, true);
    assert.deepEqual(store.coverage.map(({ visibility }) => visibility), [Visibility.FULL, Visibility.NONE]);
    assert.deepEqual(store.incidents(), [{ ...incident("shop", NOW_MS, 0), count: 2, hasGap: true }]);
    store.addEvent(event("b"));
  }
  await Deno.writeTextFile(`${files.dir}/coverage.json`, '{"periods":[]}');
  for (const file of ["coverage.json", "events.jsonl"]) await Deno.utime(`${files.dir}/${file}`, 50, 50);
  await using store = await files.open();
  assert.deepEqual(
    [store.lastRun, await store.events()],
    [{ untilMs: 50_000, wasStopped: false }, [
      event("a"),
      event("b"),
    ]],
  );
});

Deno.test("a stop is recorded only after the lines are synced", async () => {
  await using files = await directory();
  const store = await files.open();
  store.addEvent(event("a"));
  store.putIncident(incident("shop", NOW_MS));
  const synced: (number | null)[] = [];
  const { sync } = Deno.FsFile.prototype;
  Deno.FsFile.prototype.sync = async function () {
    synced.push((await this.stat()).ino);
  };
  await store[Symbol.asyncDispose]().finally(() => Deno.FsFile.prototype.sync = sync);
  const turnOf = (name: string) => synced.indexOf(Deno.statSync(`${files.dir}/${name}`).ino);
  assert.deepEqual([turnOf("events.jsonl"), turnOf("incidents.jsonl")].sort(), [0, 1]);
  assert.equal(turnOf("coverage.json"), 2);
});

Deno.test("a node gets from another one what its crash has kept from the disk", async () => {
  await using files = await directory();
  const periods = [{ fromMs: NOW_MS - 3_600_000, visibility: Visibility.FULL }];
  await Deno.writeTextFile(`${files.dir}/coverage.json`, JSON.stringify({ periods }));
  await Deno.utime(`${files.dir}/coverage.json`, new Date(NOW_MS), new Date(NOW_MS));
  await using store = await files.open();
  const lost = { ...incident("shop", NOW_MS - 30_000), visibility: Visibility.FULL };
  const events = [event("shop/web.1", "", NOW_MS - 30_000)];
  await store.merge({ coverage: periods, incidents: [lost], events }, "n1");
  assert.deepEqual([store.incidents(), await store.events()], [[lost], events]);
});

Deno.test("a step of the clock moves an open incident, also on disk, and no old one", async () => {
  const oldMs = NOW_MS - 86_400_000;
  for (const stepMs of [3_600_000, -3_600_000]) {
    await using files = await directory();
    let nowMs = NOW_MS;
    {
      await using store = await files.open(() => nowMs);
      store.putIncident(incident("shop", oldMs));
      store.putIncident({ ...incident("shop", NOW_MS - 5_000, 0), visibility: Visibility.FULL });
      nowMs += stepMs;
      store.clockStepped(stepMs);
    }
    await using store = await files.open(() => nowMs);
    assert.deepEqual(store.incidents().map(({ startedAtMs }) => startedAtMs), [oldMs, nowMs - 5_000]);
  }
});

Deno.test("a node gets the history of another one on its own clock", async () => {
  const aheadMs = 3_600_000, coverage = [{ fromMs: 1, visibility: Visibility.FULL }];
  const store = {
    coverage,
    incidents: () => [incident("shop", NOW_MS - 9)],
    events: () => Promise.resolve([event("a", "", NOW_MS - 9)]),
  };
  const request = create(FillGapsRequestSchema, { nowMs: Date.now() + aheadMs });
  const [, { events = [], incidents = [] }] = await Array.fromAsync(
    historyForPeers(store, Promise.resolve()).fillGaps(request, CONTEXT),
  );
  assert.deepEqual(
    [events[0].atMs!, incidents[0].startedAtMs!].map((atMs) => Math.round((atMs - NOW_MS) / aheadMs)),
    [1, 1],
  );
});

function sourcesWith(ids: string[]) {
  return { apps: { idsOf: () => ids }, owners: { purgedAtMs: () => 0 } };
}

Deno.test("responses have a limited number of events and incidents, and say so", async () => {
  const methods = historyApi({
    coverage: [],
    incidents: () => Array.from({ length: MAX_LISTED_INCIDENTS + 1 }, (_, n) => incident("shop", NOW_MS - n)),
    events: () =>
      Promise.resolve(Array.from({ length: MAX_LISTED_EVENTS + 1 }, (_, n) => event("a", "", NOW_MS + n))),
  }, sourcesWith([])).methods as ServiceImpl<typeof HistoryService>;
  const list = async (request: { limit?: number; names?: string[] }) =>
    await methods.listEvents(create(ListEventsRequestSchema, request), CONTEXT);
  const { events = [], truncated } = await list({ limit: 1e6 });
  assert.deepEqual([events.length, events[0].atMs, truncated], [MAX_LISTED_EVENTS, BigInt(NOW_MS + 1), true]);
  await assert.rejects(list({ names: Array(MAX_EVENT_NAMES + 1).fill("a") }), /give at most/);
  const listed = await methods.listIncidents(create(ListIncidentsRequestSchema, { limit: 1e6 }), CONTEXT);
  assert.deepEqual([listed.incidents?.length, listed.truncated], [MAX_LISTED_INCIDENTS, true]);
});

Deno.test("stored events have no payloads and no output of health checks", () => {
  const stored = ([
    { case: "user", value: { name: "deploy", payload: new TextEncoder().encode("hunter2") } },
    { case: "workload", value: { type: "unhealthy", detail: "exit code 1: hunter2" } },
    { case: "note", value: 'revision 2 of application "shop" failed: it is unhealthy: exit code 1: hunter2' },
    { case: "note", value: 'volume "shop_data" is in sync' },
    { case: "note", value: 'Node "shop" failed' },
  ] as const).map((event, at) =>
    storedEvent(
      { atMs: 1n, event, subject: ["", "", "shop", "shop_data", "blog"][at] },
      (name) => name === "shop",
    )
  );
  assert.doesNotMatch(JSON.stringify(stored), /hunter2|payload/);
  assert.deepEqual(stored.map(({ name }) => name), ["", "", "shop", "shop", ""]);
});

Deno.test("a stored note tells the absence of its node, also if 0.5.0 has stored it", () => {
  const note = { case: "note", value: "n2 is quiet" } as const;
  const stored = storedEvent({ atMs: 1n, event: note, absence: "silent" }, () => false);
  const old = ["sends no heartbeats", "failed", "takes no new workloads"]
    .map((what) => ({ ...stored, what: `Node "n2" ${what}`, publicLength: undefined, absence: "" as const }));
  assert.deepEqual([stored, ...old].map((each) => clusterEvent(each).absence), [
    "silent",
    "silent",
    "failed",
    "",
  ]);
});

Deno.test("malformed entries of a file or of another node are left out", async () => {
  await using files = await directory();
  const open = { subject: "shop", kind: "crash", startedAtMs: NOW_MS };
  const write = (file: string, ...lines: object[]) =>
    Deno.writeTextFile(`${files.dir}/${file}`, lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
  await write("incidents.jsonl", { ...open, replicas: 5 }, { ...open, startedAtMs: "x" });
  await write("events.jsonl", { atMs: NOW_MS, name: 5 }, { atMs: 1e300 });
  await write("coverage.json", { periods: [], stoppedAtMs: "x" });
  await using store = await files.open();
  await store.merge({
    coverage: [{ fromMs: NaN, visibility: Visibility.FULL }, { fromMs: 1, visibility: Visibility.FULL }],
    incidents: [incident("shop", NaN, 0), incident("blog", NOW_MS)],
    events: [event("a", "", Infinity), event("b")],
  }, "n2");
  assert.deepEqual(
    [store.lastRun, store.coverage.length, store.incidents(), await store.events()],
    [undefined, 1, [incident("blog", NOW_MS)], [event("b")]],
  );
});

Deno.test("responses leave out what is too old, and the incidents of an earlier application with the name", async () => {
  const oldMs = NOW_MS - MAX_HISTORY_AGE_MS - 2,
    of = (applicationId: string, atMs: number) => ({ ...incident("shop", atMs), applicationId });
  const methods = historyApi({
    coverage: [],
    incidents: () => [of("second", oldMs), of("first", NOW_MS - 9), of("second", NOW_MS)],
    events: () => Promise.resolve([]),
  }, sourcesWith(["second"])).methods as ServiceImpl<typeof HistoryService>;
  const { incidents = [] } = await methods.listIncidents(create(ListIncidentsRequestSchema), CONTEXT);
  assert.deepEqual(incidents.map(({ startedAtMs }) => Number(startedAtMs)), [NOW_MS]);
  await using files = await directory();
  await using store = await files.open();
  for (const atMs of [oldMs, NOW_MS, NOW_MS + 2 * MAX_EVENT_LEAD_MS]) store.addEvent(event("a", "", atMs));
  const stored = historyApi(store, sourcesWith([])).methods as ServiceImpl<typeof HistoryService>;
  assert.equal((await stored.listEvents(create(ListEventsRequestSchema), CONTEXT)).events?.length, 1);
});

Deno.test("the nodes of a large cluster do not all ask the same ones for the past", () => {
  assert.deepEqual(chooseSources([0, 1, 2, 3, 4], 3), [0, 1, 2]);
  const nodes = Array.from({ length: 400 }, (_, n) => n),
    asked = nodes.flatMap(() => chooseSources(nodes, 3));
  assert.deepEqual([asked.length, new Set(asked).size > 50, Math.max(...asked) < 100], [1_200, true, true]);
});
