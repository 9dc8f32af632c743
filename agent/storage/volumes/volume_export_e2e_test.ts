import assert from "node:assert/strict";
import type { VolumeFilter } from "../../../runtime/volumes/mod.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { PauseWork } from "../../workloads/pause.ts";
import { VolumeOperations } from "./operations.ts";
import { VolumeExports, type VolumeExportsOptions } from "./volume_export.ts";

const { signal } = new AbortController();
const FILE_BYTES = 1 << 20;

Deno.test("a volume in use is exported from a snapshot", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  await Deno.mkdir(`${dir}/data`);
  await Deno.writeFile(`${dir}/data/file`, new Uint8Array(FILE_BYTES).fill(1));
  const steps: string[] = [], step = (name: string) => Promise.resolve(void steps.push(name));
  let isIntact = true;
  const snapshots = {
    broken: signal,
    take: () => step("take"),
    open: () => step("open").then(() => dir),
    verify: () => isIntact ? step("verify") : Promise.reject(new Error("the disk is filling up")),
    [Symbol.asyncDispose]: () => step("dispose"),
  };
  const mirrors = {
    hasSnapshots: (name: string) => Promise.resolve(name === "image"),
    prepareSnapshots: () => Promise.resolve(snapshots),
  };
  const exports = new VolumeExports(fake<VolumeExportsOptions>({
    manager: {
      volumes: (isWanted: VolumeFilter) =>
        Promise.resolve(
          ["image", "folder"].filter(isWanted).map((name) => ({ name, path: "/live", usedBy: "db" })),
        ),
      usersOf: () => [],
      whilePaused: (ids: unknown, work: unknown) =>
        step(`pause ${ids}`).then(() => (work as PauseWork)(signal)).then(() => step("resume")),
    },
    volumes: { copies: { mirrors }, operations: new VolumeOperations("n1") },
  }));
  const open = (name: string) => exports.archive(name, { fromSnapshot: false, signal });

  await t.step("its workload is paused only while the snapshot is taken", async () => {
    await Array.fromAsync(open("image"));
    assert.deepEqual(steps.splice(0), ["pause db", "take", "resume", "open", "verify", "dispose"]);
  });

  await t.step("a volume has one export at a time, whose snapshot ends with its reader", async () => {
    for await (const _ of open("image")) {
      await assert.rejects(open("image").next(), /another export of it is running/);
      break;
    }
    assert.equal(steps.splice(0).at(-1), "dispose");
  });

  await t.step("a broken snapshot is an error, although tar has read it", async () => {
    isIntact = false;
    await assert.rejects(
      Array.fromAsync(open("image")),
      /Cannot export volume "image": the disk is filling up/,
    );
    assert.equal(steps.splice(0).at(-1), "dispose");
  });

  await t.step("a plain directory is refused with the remedy, and nothing is paused", async () => {
    await assert.rejects(open("folder").next(), /workload db is using it, .*volume set folder --snapshots/);
    assert.deepEqual(steps, []);
  });
});
