import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ReadLogsRequestSchema } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { followLogs, type FollowOptions } from "./follow.ts";
import type { SelectedInstance, Selection } from "./selection.ts";

Deno.test("a follower gets the lines of a replica that has ended before it was noticed, once", async () => {
  using time = new FakeTime();
  const sources: SelectedInstance[] = [];
  let isOver = false;
  const selection = fake<Selection>({ sources: () => sources, isOver: () => isOver });
  const events = Array.fromAsync(followLogs(selection, {
    nodeId: "n1",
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
  await time.tick(2_000);
  isOver = true;
  await time.tick(1_000);
  assert.deepEqual((await events).map((each) => each.case === "lines" && each.value.name), [
    "shop/migrate.1",
  ]);
});
