import assert from "node:assert/strict";
import { fake } from "../../tests/support/fake.ts";
import { FakeTime } from "../../tests/support/fake_time.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import type { GarbageReport } from "../engine.ts";
import { RuntimeError } from "../lib/errors.ts";
import { silentLog } from "../lib/log.ts";
import { Leftovers } from "./garbage.ts";

const NOTHING: GarbageReport = { netns: 0, addresses: 0, veths: 0, rules: 0, snapshots: 0, logs: 0 };
const away = new RuntimeError("unavailable", "containerd is away");

/**
 * Creates {@linkcode Leftovers} with a simulated containerd, which responds from the poll `answersFrom` on.
 * `seen` counts polls and collections.
 */
function scene(collect: (nth: number) => Promise<GarbageReport>, answersFrom = 1) {
  const seen = { looks: 0, collections: 0 };
  const version = () => ++seen.looks < answersFrom ? Promise.reject(away) : Promise.resolve({ version: "1" });
  const leftovers = new Leftovers({
    client: fake<ContainerdClient>({ socket: "/dev/null", version: { version } }),
    collect: () => collect(++seen.collections),
    log: silentLog,
  });
  return { leftovers, seen };
}

Deno.test("leftovers are collected once containerd responds, with retries", async () => {
  using time = new FakeTime();
  const { leftovers, seen } = scene((nth) => nth < 2 ? Promise.reject(away) : Promise.resolve(NOTHING), 3);
  await time.run(Promise.all([leftovers.add(), leftovers.add()]));
  assert.deepEqual(seen, { looks: 4, collections: 2 });
  await time.run(leftovers.add());
  assert.equal(seen.collections, 3);
});

Deno.test("leftovers are collected at most five times in a row", async () => {
  using time = new FakeTime();
  const failed = scene(() => Promise.reject(new RuntimeError("failed", "it is stuck")));
  await time.run(failed.leftovers.add());
  assert.equal(failed.seen.collections, 1);
  const lost = scene(() => Promise.reject(away));
  await time.run(lost.leftovers.add());
  assert.equal(lost.seen.collections, 5);
});

Deno.test("closing the engine ends the collection of leftovers", async () => {
  const { leftovers, seen } = scene(() => Promise.resolve(NOTHING), Infinity);
  const added = leftovers.add();
  await leftovers[Symbol.asyncDispose]();
  await added;
  await leftovers.add();
  assert.equal(seen.collections, 0);
});
