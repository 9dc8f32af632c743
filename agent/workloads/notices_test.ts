import assert from "node:assert/strict";
import { workloadState } from "./convert.ts";
import { EXPENDABLE_DISK_LABEL, KEEP_DISK_LABEL } from "../../runtime/engine.ts";
import { MOVED } from "./stopper.ts";
import { drain, request, settle, startManager } from "./testing.ts";

Deno.test("an out-of-memory kill is reported with its cause", async () => {
  for (const [cause, text] of [["limit", "out of memory"], ["node", "the node's memory was full"]] as const) {
    const { manager, engine, clock } = await startManager();
    await using _manager = manager;
    const workload = await manager.spawn(request());
    engine.oom(workload.id, cause);
    await settle();
    assert.match(workloadState(workload, "").reason, new RegExp(text));
    clock.advance(1_000);
    await settle();
    const { status, reason, exitReason } = workloadState(workload, "");
    assert.deepEqual(
      { status, reason, exitReason },
      { status: "running", reason: `restarted: ${text}`, exitReason: text },
    );
    engine.exit(workload.id, 137);
    await settle();
    assert.equal(workloadState(workload, "").exitReason, "", "this time something else killed it");
  }
});

Deno.test("a missing disk is reported in state and events, also after an agent restart", async () => {
  const first = await startManager();
  const { engine, clock } = first;
  const { id } = await first.manager.spawn(request());
  const restart = engine.restart.bind(engine);
  engine.restart = async (...args) => ({ ...await restart(...args), isDiskNew: true });
  const end = new AbortController();
  const details: string[] = [];
  const watching = (async () => {
    for await (const { type, detail } of first.manager.watch(end.signal)) {
      if (type === "started") details.push(detail);
    }
  })();
  engine.exit(id, 1);
  await settle();
  clock.advance(1_000);
  await settle();
  end.abort();
  await watching;
  assert.match(details[0], /disk was missing/);
  await first.manager[Symbol.asyncDispose]();
  const { manager } = await startManager({ engine, clock });
  await using _manager = manager;
  assert.match(workloadState(manager.get(id), "").notice, /disk was missing/);
});

Deno.test("a losing instance keeps its disk, and its last event names it", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const { id } = await manager.spawn(request());
  const end = new AbortController();
  const details: string[] = [];
  const watching = (async () => {
    for await (const { type, detail } of manager.watch(end.signal)) {
      if (type === "stopped") details.push(detail);
    }
  })();
  const remove = engine.remove.bind(engine);
  let disk: string | undefined;
  engine.remove = async (...args) => {
    disk = (await engine.get(id)).labels[KEEP_DISK_LABEL];
    return remove(...args);
  };
  await drain(clock, manager.stop(id, { replaced: "it runs on node n2" }));
  await settle();
  end.abort();
  await watching;
  assert.equal(disk, `hypercore-kept-${id}-1`);
  assert.match(
    details[0],
    new RegExp(
      `it runs on node n2; its disk is kept on this node until 1970-01-02T\\S+ as snapshot "${disk}"`,
    ),
  );
});

Deno.test("only a move leaves files that a full disk may delete, and its notice says so", async () => {
  for (const [replaced, isExpendable] of [[MOVED, true], ["it runs on node n2", false]] as const) {
    const { manager, engine, clock } = await startManager();
    await using _manager = manager;
    const workload = await manager.spawn(request());
    const remove = engine.remove.bind(engine);
    let labels = {};
    engine.remove = async (...args) => {
      ({ labels } = await engine.get(workload.id));
      return remove(...args);
    };
    await drain(clock, manager.stop(workload.id, { replaced }));
    assert.equal(EXPENDABLE_DISK_LABEL in labels, isExpendable);
    assert.equal(workload.record.notice!.includes("fills up"), isExpendable);
  }
});
