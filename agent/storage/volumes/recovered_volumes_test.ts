import assert from "node:assert/strict";
import { until } from "../../../tests/support/until.ts";
import type { RecoveredVolume } from "./restores.ts";
import { volumeScene } from "./testing.ts";
import { randomId } from "./vote_store.ts";

function volume(name: string, fill = (dir: string) => Deno.mkdir(`${dir}/data`)): RecoveredVolume {
  return {
    id: randomId(),
    name,
    generation: 0,
    epoch: 1,
    atMs: 1_000,
    content: { workload: "", target: "", fill },
  };
}

Deno.test("a recovery creates no volume unless it has the data of all", async () => {
  await using scene = await volumeScene();
  const { volumes, store, registers } = await scene.start("n1");
  const [fail, pass] = [() => Promise.reject(new Error("broken")), () => Promise.resolve()];
  await assert.rejects(
    volumes.restores.recover([volume("a"), volume("b", fail), volume("c")], pass),
    /broken/,
  );
  await assert.rejects(volumes.restores.recover([volume("a")], fail), /broken/);
  const huge = volume("b");
  huge.content!.sizeBytes = Number.MAX_SAFE_INTEGER;
  await assert.rejects(
    volumes.restores.recover([volume("a"), huge], pass),
    /Cannot recover volume "b": .* MiB are needed/,
  );
  assert.deepEqual([[...Deno.readDirSync(store.dir)], registers.records.registers()], [[], []]);
});

Deno.test("a recovery goes on without a copy that was set aside and does not fit", async () => {
  await using scene = await volumeScene();
  const { volumes, registers } = await scene.start("n1");
  const calls: unknown[] = [], huge = { ...volume("b"), onNoSpace: (reason: string) => calls.push(reason) };
  huge.content!.sizeBytes = Number.MAX_SAFE_INTEGER;
  await volumes.restores.recover([volume("a"), huge], () => Promise.resolve(void calls.push("copied")));
  assert.match(calls.join(), /"b": .* MiB are free,copied$/);
  assert.deepEqual(registers.records.registers().map(({ name }) => name), ["a"]);
});

Deno.test("a recovered volume without data is not replaced by an empty one", async () => {
  await using scene = await volumeScene();
  const { volumes } = await scene.start("n1");
  await volumes.restores.recover([{ ...volume("pg"), content: undefined }], () => Promise.resolve());
  const mounts = [{ type: "volume", name: "pg", target: "/data", isReadOnly: false }] as const;
  await assert.rejects(volumes.acquire(mounts), /its data is missing on this node/);
});

Deno.test("a recovered volume outranks the copy of a machine that returns", async () => {
  await using scene = await volumeScene();
  const old = await scene.start("old");
  await old.volumes.create("pg", volume("pg").content!);
  const [{ id }] = await old.volumes.list();
  await scene.stop("old");
  const fresh = await scene.start("fresh");
  await fresh.volumes.restores.recover([{ ...volume("pg"), id }], () => Promise.resolve());
  assert.match(fresh.notes.join(), /"pg" is restored as of 1970-01-01T00:00:01/);
  const { volumes } = await scene.start("old");
  await until("it is set aside", async () => /^pg-[0-9]{8}-/.test((await volumes.list()).at(0)?.name ?? ""));
});
