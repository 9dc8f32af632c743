import assert from "node:assert/strict";
import { loopDevices } from "../../tests/support/disk.ts";
import { until } from "../../tests/support/until.ts";
import { syncDirectory } from "../lib/files.ts";
import { run } from "./context.ts";
import { MIN_COPY_BYTES } from "./contract.ts";
import { copyNodes } from "./testing/qemu_nodes.ts";
import { FULL_SPEED } from "./testing/store_node.ts";

/** A flush would write the data that the test leaves unsynced. */
const NO_FLUSHES = { flushMs: 3_600_000, checkpointMs: Infinity };
const [OLD, NEW] = ["old".repeat(1_000), "new".repeat(1_000)];

Deno.test("a failover leaves no zeros in files that were not synced", async (t) => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false });
  const [a, b] = nodes;
  for (const node of nodes) node.restartAgent(NO_FLUSHES);
  for (const node of nodes) await node.copy.create({ sizeBytes: MIN_COPY_BYTES, isBlank: node !== a });
  await a.copy.primary.resync(b, FULL_SPEED);

  for (const dataMode of ["ordered", "journaled"] as const) {
    await t.step(dataMode, async () => {
      await a.mount([b], { dataMode });
      assert.equal((await a.copy.primary.fileSystem())?.dataMode, dataMode);
      for (const name of ["state", "log"]) await Deno.writeTextFile(`${a.data}/${name}`, OLD);
      await a.copy.primary.flush();

      // While the mirror is stopped, the journal's commit begins before the write of the new content has ended.
      const inFlight = `/sys/block/${loopDevices(a.site.dir)[0]}/inflight`;
      const pendingWrites = () => Number(Deno.readTextFileSync(inFlight).trim().split(/\s+/)[1]);
      await Deno.writeTextFile(`${a.data}/log`, NEW, { append: true });
      await Deno.writeTextFile(`${a.data}/draft`, NEW);
      await b.kill("export", "SIGSTOP");
      await Deno.rename(`${a.data}/draft`, `${a.data}/state`);
      const writesBefore = pendingWrites();
      const committed = syncDirectory(a.data);
      await until("the commit has begun", () => pendingWrites() > writesBefore);
      await b.kill("export", "SIGCONT");
      await committed;
      await a.copy.primary.abort();

      // The other mode replays the journal, as after a failover to a node that runs 0.4.0.
      await b.mount([], { dataMode: dataMode === "ordered" ? "journaled" : "ordered" });
      assert.equal(await Deno.readTextFile(`${b.data}/state`), NEW);
      if (dataMode === "journaled") assert.equal(await Deno.readTextFile(`${b.data}/log`), OLD + NEW);
      await b.copy.primary.unmount();
      await b.copy.primary.resync(a, FULL_SPEED);
    });
  }

  await t.step("a journaled volume takes direct I/O and preallocation, and grows", async () => {
    await a.mount([b], { dataMode: "journaled" });
    await run(["fallocate", "--length", "1M", `${a.data}/table`]);
    await run([
      "dd",
      "if=/dev/urandom",
      `of=${a.data}/table`,
      "bs=16k",
      "count=4",
      "oflag=direct",
      "conv=notrunc,fsync",
    ]);
    await a.copy.primary.grow(2 * MIN_COPY_BYTES, [b]);
    assert.equal((await a.copy.primary.fileSystem())?.dataMode, "journaled");
  });

  await t.step("a snapshot of a journaled volume has the latest data", async () => {
    const { signal } = FULL_SPEED;
    await using snapshot = await a.copy.primary.prepareSnapshot(signal);
    await Deno.writeTextFile(`${a.data}/state`, OLD);
    await snapshot.take(signal);
    await Deno.writeTextFile(`${a.data}/state`, NEW);
    assert.equal(await Deno.readTextFile(`${await snapshot.open()}/data/state`), OLD);
    await snapshot.verify();
  });
});
