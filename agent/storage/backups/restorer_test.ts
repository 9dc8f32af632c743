import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { isReplaced } from "../volumes/core/epochs.ts";
import { volumeScene } from "../volumes/testing.ts";
import { Restorer, type RestorerOptions } from "./restorer.ts";

const { signal } = new AbortController();

/** Returns a restorer that reaches backups of these times. The newest backup on the unreachable n3 is of `awayMs`. */
function restorerOf(times: readonly number[], lost: readonly number[] = [], awayMs?: number): Restorer {
  const backupAt = (atMs: number) => ({ atMs: BigInt(atMs) });
  const catalog = { backups: times.map(backupAt), lost: lost.map(backupAt) };
  return new Restorer(fake<RestorerOptions>({
    repositories: { catalogs: () => Promise.resolve([{ place: {}, catalog }]) },
    backupRecords: { key: () => ({}), places: () => [{ nodeId: "n3", nodeName: "n3", newestAtMs: awayMs }] },
    repositoryNodes: { files: () => ({}) },
    restic: { async require() {}, sizeOf: () => Promise.resolve(0) },
  }));
}

Deno.test("a register knows which backups have data that restores have replaced", async () => {
  await using at = await volumeScene();
  let nowMs = 0;
  const { volumes, registers } = await at.start("n1", { nowMs: () => nowMs });
  const content = { workload: "", target: "", fill: (dir: string) => Deno.mkdir(`${dir}/data`) };
  await volumes.create("pg", content);
  const register = () => registers.records.registers("pg")[0];
  const restore = async (atMs: number) => {
    const id = `${nowMs}`.padStart(16, "0");
    const { replacements } = volumes;
    using kept = new DisposableStack();
    const staged = await replacements.stage([{ register: register(), content, atMs }], {
      id,
      kept,
      signal,
      acceptsLowerMinimum: false,
    });
    const replacement = { id, atMs, volumes: staged };
    await replacements.commit(await replacements.offer(replacement));
    await replacements.finish(replacement, {});
  };
  nowMs = 25_000;
  await restore(10_000);
  nowMs = 45_000;
  await restore(30_000);
  const replaced = [10_000, 20_000, 30_000, 40_000].filter((atMs) => isReplaced(register(), atMs));
  assert.deepEqual(replaced, [20_000, 40_000]);
});

Deno.test("no older backup stands in for a chosen one that is gone or damaged", async () => {
  const open = (options: { atMs: number; isExact?: boolean }) =>
    restorerOf([10, 20], [20, 40]).open({ id: "1", name: "pg" }, { ...options, signal });
  assert.equal((await open({ atMs: 30 })).atMs, 20);
  assert.equal((await open({ atMs: 20, isExact: true })).atMs, 20);
  await assert.rejects(open({ atMs: 30, isExact: true }), /"pg": that backup no longer exists/);
  await assert.rejects(open({ atMs: 50 }), /its backup of \S+040Z is damaged/);
});

Deno.test("no older backup stands in for a newer one on an unreachable node", async () => {
  const open = (awayMs: number, atMs?: number) =>
    restorerOf([10, 20], [], awayMs).open({ id: "1", name: "pg" }, { atMs, signal });
  for (const atMs of [undefined, 30]) {
    await assert.rejects(
      open(30, atMs),
      /of \S+030Z, is on node "n3", which cannot be reached.* --at \S+020Z$/,
    );
  }
  assert.equal((await open(30, 20)).atMs, 20);
  assert.equal((await open(20)).atMs, 20);
});
