import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { COMMITS } from "../../../tests/support/commits.ts";
import { loopDevices } from "../../../tests/support/disk.ts";
import { DEADLINE_MS, until } from "../../../tests/support/until.ts";
import { allDone } from "../../lib/async.ts";
import { run } from "../context.ts";
import { copyNodes } from "../testing/qemu_nodes.ts";
import { FULL_SPEED } from "../testing/store_node.ts";
import { sideFile } from "./fuse_file.ts";

const IMPORT_MIB = 48;
/** What may pass until the commits end: the queue's 4 MiB before they begin, and up to twice that for each of their steps. */
const AHEAD_MIB = 32;
/** A busy machine can only let more pass, so the best attempt counts. */
const ATTEMPTS = 8;
const PROBE_MS = 1_000;

for (const path of ["two-trip", "one-trip"] as const) {
  Deno.test(`bulk writes starve nothing on the ${path} path`, async (t) => {
    const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
    await using nodes = await copyNodes(2, { hasOwnDisks: false, paths: [path, path] });
    const [a, b] = nodes;
    a.restartAgent({ hangMs: DEADLINE_MS, checkpointMs: Infinity });
    const { primary } = a.copy;
    for (const node of nodes) await node.copy.create({ sizeBytes: 96 << 20, isBlank: node !== a });
    await primary.resync(b, FULL_SPEED);
    await a.mount([b]);
    const loop = `/sys/block/${loopDevices(a.site.dir)[0]}`;
    const writtenMib = () => Number(Deno.readTextFileSync(`${loop}/stat`).trim().split(/\s+/)[6]) / 2_048;
    const [{ dev }] = JSON.parse((await a.host.run("ip", "-json", "route", "get", b.site.address)).stdout);
    const limit = (rate: string) =>
      a.host.run("tc", ...`qdisc replace dev ${dev} root tbf rate ${rate} burst 64k limit 8m`.split(" "));
    /** Runs `work` once an import has filled the queue. Returns the MiB that were written until its end. */
    const duringImport = async (work: () => Promise<unknown>) => {
      const before = writtenMib();
      const beside = async () => {
        await until("the import is under way", () => writtenMib() > before + 1, DEADLINE_MS, {
          isUrgent: true,
        });
        await work();
        return writtenMib() - before;
      };
      await limit("100mbit");
      const [passed] = await allDone([
        beside().finally(() => limit("10gbit")),
        run(["dd", "if=/dev/zero", `of=${a.data}/import`, "bs=1M", `count=${IMPORT_MIB}`, "conv=fsync"]),
      ]);
      return passed;
    };

    await step("commits and heartbeats pass ahead of an import", async () => {
      using files = new DisposableStack();
      const side = sideFile(dirname(a.device));
      const writers = [
        () => run(["dd", "if=/dev/zero", `of=${side}`, "bs=1", "count=1", "conv=nocreat,notrunc"]),
      ];
      for (const [name, commit] of Object.entries(COMMITS)) {
        const file = files.use(await Deno.create(`${a.data}/${name}`));
        await commit(file);
        writers.push(() => commit(file));
      }
      const passed: number[] = [];
      while (Math.min(...passed) > AHEAD_MIB) {
        assert.ok(passed.length < ATTEMPTS, `MiB ahead of the commits: ${passed.map(Math.round)}`);
        passed.push(await duringImport(() => allDone(writers.map((write) => write()))));
      }
    });

    await step("a mirror behind a saturated link is not stalled, unless it hangs", async () => {
      const stalled = async () => {
        const state = await primary.check(PROBE_MS);
        assert.equal(state.kind, "serving");
        return state.stalled;
      };
      await duringImport(async () => {
        await limit("4mbit");
        await until("a check passes although no write completes", async () => {
          const before = writtenMib();
          return (await stalled()).length === 0 && writtenMib() === before;
        });
        await until("the mirror is reported as slow", async () => {
          const state = await primary.check(PROBE_MS);
          return state.kind === "serving" &&
            state.lags?.some(({ id, isSaturated }) => id === b.id && isSaturated);
        });
        await b.kill("export", "SIGSTOP");
        await limit("100mbit");
        await until("the mirror is stalled", async () => (await stalled()).includes(b.id))
          .finally(() => b.kill("export", "SIGCONT"));
      });
    });

    await step("the loop device ends with the mount, and so do its settings", async () => {
      assert.ok(await primary.unmount());
      await a.assertEqualTo(b);
      // Another program can have the device open for a moment.
      await until("the device is deleted", () => primary.abort().then(() => !existsSync(loop)));
    });
  });
}
