import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ReadLogsRequestSchema } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { Changes } from "../../../runtime/lib/changes.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { followLogs, type FollowOptions, SEARCH_INTERVAL_MS, SILENT_OUTAGE_MS } from "./follow.ts";
import type { SelectedInstance, Selection } from "./selection.ts";

Deno.test("a follower gets the lines of a replica that has ended before it was noticed, once", async () => {
  using time = new FakeTime();
  const sources: SelectedInstance[] = [];
  let isOver = false;
  const changes = new Changes();
  const selection = fake<Selection>({ sources: () => sources, isOver: () => isOver });
  const events = Array.fromAsync(followLogs(selection, {
    nodeId: "n1",
    changes,
    core: fake<FollowOptions["core"]>({ isStopped: () => false }),
    request: create(ReadLogsRequestSchema, { follow: true }),
    reader: {
      nodeName: (id) => id,
      async *read({ id, name }) {
        yield {
          name,
          workloadId: id,
          node: "n1",
          data: new Uint8Array([10]),
          writtenMs: 1n,
          position: "n1/1",
        };
      },
    },
    starts: new Map(),
    reported: [],
    signal: new AbortController().signal,
  }));
  await time.tick(1_000);
  sources.push({ id: "a", nodeId: "n1", name: "shop/migrate.1", isCurrent: true, isActive: false });
  changes.notify();
  await time.tick(2_000);
  isOver = true;
  changes.notify();
  await time.tick(1_000);
  assert.deepEqual((await events).map((each) => each.case === "lines" && each.value.name), [
    "shop/migrate.1",
  ]);
});

/** A call on the node "n1" that follows a silent replica on "n2". */
class RemoteCall {
  readonly changes = new Changes();
  readonly client = new AbortController();
  readonly events: string[] = [];
  readonly ended: Promise<void>;
  life: "live" | "failed" = "live";
  searches = 0;
  reads = 0;
  connection = Promise.withResolvers<void>();

  constructor(request: { untilMs?: bigint } = {}) {
    this.ended = this.#follow(request);
  }

  async #follow(request: { untilMs?: bigint }): Promise<void> {
    const selection = fake<Selection>({
      sources: () => [{ id: "a", nodeId: "n2", name: "shop/web.1", isCurrent: true, isActive: true }],
      isOver: () => {
        this.searches++;
        return false;
      },
    });
    const events = followLogs(selection, {
      nodeId: "n1",
      changes: this.changes,
      core: fake<FollowOptions["core"]>({ isStopped: () => false, lifeOf: () => this.life }),
      request: create(ReadLogsRequestSchema, { follow: true, ...request }),
      reader: { nodeName: (id) => id, read: (_, { signal }) => this.#read(signal) },
      starts: new Map(),
      reported: [],
      signal: this.client.signal,
    });
    for await (const event of events) this.events.push(event.case!);
  }

  async *#read(signal: AbortSignal) {
    this.reads++;
    this.connection = Promise.withResolvers();
    yield { name: "", workloadId: "a", node: "n2", data: new Uint8Array(), writtenMs: 0n, position: "" };
    await untilAborted(this.connection.promise, signal);
  }

  async disconnect(): Promise<void> {
    this.client.abort();
    await assert.rejects(this.ended, { name: "AbortError" });
    assert.equal(this.changes.listeners, 0);
  }
}

Deno.test("a follower searches only after changes, and once for a burst of them", async () => {
  using time = new FakeTime();
  const call = new RemoteCall();
  await time.tick(60_000);
  assert.equal(call.searches, 1);
  for (let count = 0; count < 10; count++) {
    call.changes.notify();
    await time.tick(1);
  }
  assert.equal(call.searches, 2);
  await time.tick(60_000);
  assert.equal(call.searches, 3);
  await call.disconnect();
});

Deno.test("a follower reconnects after a broken connection without a change", async () => {
  using time = new FakeTime();
  const call = new RemoteCall();
  await time.tick(1_000);
  call.connection.reject(new Error("the connection was reset"));
  await time.tick(SEARCH_INTERVAL_MS);
  assert.equal(call.reads, 2);
  await call.disconnect();
});

Deno.test("a follower reports a dead node in time, and reads on when it returns", async () => {
  using time = new FakeTime();
  const call = new RemoteCall();
  await time.tick(1_000);
  call.life = "failed";
  call.connection.reject(new Error("the connection was reset"));
  await time.tick(SILENT_OUTAGE_MS - 1_000);
  assert.deepEqual(call.events, []);
  await time.tick(2_000);
  assert.deepEqual(call.events, ["missing"]);
  call.life = "live";
  call.changes.notify();
  await time.tick(1);
  assert.equal(call.reads, 2);
  await call.disconnect();
});

Deno.test("a follower of a dead node's log ends at the requested time", async () => {
  using time = new FakeTime();
  const call = new RemoteCall({ untilMs: BigInt(Date.now() + 60_000) });
  call.life = "failed";
  call.changes.notify();
  await time.tick(60_001);
  await call.ended;
  assert.deepEqual(call.events, ["missing"]);
});
