import assert from "node:assert/strict";
import { once } from "node:events";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { handOver, type HandOverOptions } from "./hand_over.ts";
import type { Mover } from "./mover.ts";

type Options = Parameters<Mover["moveAll"]>[1];

const REQUESTS = {
  replica: { replica: {} },
  adopted: {},
  spawned: {},
  volume: { replica: {}, mounts: [{ type: "volume" as const, source: "pg" }] },
  folder: { replica: {}, mounts: [{ type: "bind" as const, source: "/srv" }] },
  named: { node: "n1" },
  constrained: { replica: {}, constraints: ["node.name=n1"] },
  once: { replica: {}, restart: "no" },
  job: { job: {} },
  backedUp: { replica: {}, mounts: [{ type: "volume" as const }], backup: {} },
  mirrored: { replica: {}, mounts: [{ type: "volume" as const }] },
};

/** Hands over the workloads of n1. `move` receives the options of each attempt, and the states of the other nodes. */
async function scene(
  move: (options: Options, others: { cordoned: boolean }[]) => unknown,
  { others = 2, tags = {}, maxMs = 3_600_000 } = {},
) {
  const headers = Array.from({ length: others }, () => ({ cordoned: false }));
  const attempts: Options[] = [];
  let isClosed = false;
  await handOver(fake<HandOverOptions>({
    nodeId: "n1",
    core: {
      nodes: () => headers.map((header, i) => ({ id: `${i}`, header, kind: "hypercore", life: "live" })),
    },
    membership: { self: { tags } },
    manager: {
      isMirrored: ({ spec }: { spec: { name?: string } }) => spec.name === "mirrored",
      list: () =>
        Object.entries(REQUESTS).map(([id, request]) => (
          { id, spec: { name: id }, record: { request: create(VmSpawnRequestSchema, request) } }
        )),
    },
    apps: { adopted: ({ id }: { id: string }) => id === "adopted" ? {} : undefined },
    local: { close: () => isClosed = true },
    mover: {
      async *moveAll(_nodeId: string, options: Options) {
        attempts.push(options);
        await move(options, headers);
        yield { step: "failed" };
      },
    },
    maxMs,
    log: silentLog,
  }));
  assert(isClosed);
  return attempts;
}

Deno.test("a hand-over moves only workloads that would fail over", async () => {
  const moved = async (tags: Record<string, string>) =>
    (await scene(() => {}, { tags })).map(({ only }) => [...only!]);
  assert.deepEqual(await moved({}), [["replica", "adopted", "mirrored"]]);
  assert.deepEqual(await moved({ [TAG.respawn]: "1" }), [["replica", "adopted", "spawned", "mirrored"]]);
  assert.deepEqual(await scene(() => {}, { others: 0 }), []);
});

Deno.test("a hand-over ends at its time limit and keeps the new instances", async () => {
  using time = new FakeTime();
  const [{ signal, keepsNewInstance }] = await time.run(scene(() => new Promise(() => {}), { maxMs: 1 }));
  assert.deepEqual([signal.aborted, keepsNewInstance!()], [true, true]);
});

Deno.test("a hand-over is undone once all other nodes shut down too", async () => {
  const attempts = await scene(({ signal }, others) => {
    for (const other of others) other.cordoned = true;
    return once(signal, "abort");
  });
  assert.deepEqual(attempts.map(({ keepsNewInstance }) => keepsNewInstance!()), [false]);
});

Deno.test("a hand-over is tried again after one of the other nodes has shut down", async () => {
  assert.equal((await scene((_options, [first]) => first.cordoned = true)).length, 2);
});
