import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { loopDevices } from "../../tests/support/disk.ts";
import { DEADLINE_MS, until } from "../../tests/support/until.ts";
import { run } from "./context.ts";
import { MIN_COPY_BYTES } from "./contract.ts";
import { heartbeatSentMs, uptimeMs } from "./heartbeat.ts";
import { copyNodes } from "./testing/qemu_nodes.ts";
import { FULL_SPEED } from "./testing/store_node.ts";

const OFTEN = { flushMs: 50, checkpointMs: Infinity };

Deno.test("a closed file reaches the mirror without a sync or an agent", async (t) => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false, paths: ["two-trip", "one-trip"] });
  for (const node of nodes) await node.copy.create({ sizeBytes: MIN_COPY_BYTES, isBlank: node !== nodes[0] });
  await nodes[0].copy.primary.resync(nodes[1], FULL_SPEED);

  for (const [index, path] of ["two-trip", "one-trip"].entries()) {
    const a = nodes[index], b = nodes[1 - index], dir = `${a.site.dir}/mirrors/${a.id}`;
    const step = async (name: string, fn: () => Promise<void>) =>
      assert.ok(await t.step(`${path} path: ${name}`, fn));
    const flusherPid = () => parseInt(Deno.readTextFileSync(`${dir}/front/flusher/ready`));
    const hasEnded = (pid: number) => until("the flusher ends", () => !existsSync(`/proc/${pid}/cwd`));
    const mirrorHas = (name: string, text: string) =>
      until(
        `the mirror has "${text}" in "${name}"`,
        async () => (await b.host.run("debugfs", "-c", "-R", `cat data/${name}`, b.image)).stdout === text,
      );
    /** Lasts for several pauses of the flusher. */
    const nextHeartbeat = async () => {
      const laterMs = uptimeMs() + 4 * OFTEN.flushMs;
      await until("a heartbeat is answered", async () => (await heartbeatSentMs(dir) ?? 0) > laterMs);
    };
    a.restartAgent(OFTEN);
    await a.mount([b]);
    assert.equal((await a.copy.primary.dataPath())?.kind, path);
    a.restartAgent(OFTEN);

    await step("a new, an overwritten and a renamed file arrive", async () => {
      await Deno.writeTextFile(`${a.data}/upload`, "first");
      await mirrorHas("upload", "first");
      await run(["dd", `of=${a.data}/upload`, "conv=notrunc"], { stdin: "again" });
      await mirrorHas("upload", "again");
      await Deno.rename(`${a.data}/upload`, `${a.data}/${path}`);
      await mirrorHas(path, "again");
    });

    await step("the disk gets no request until a written file is closed", async () => {
      {
        using file = await Deno.open(`${a.data}/${path}`, { write: true });
        await until("the volume stays idle", async () => {
          a.copy.primary.isIdle();
          await file.seek(0, Deno.SeekMode.Start);
          await file.write(new TextEncoder().encode("table"));
          await nextHeartbeat();
          return a.copy.primary.isIdle();
        });
      }
      await mirrorHas(path, "table");
    });

    await step("a missing flusher stops no heartbeat, and the next one catches up", async () => {
      Deno.kill(flusherPid(), "SIGKILL");
      await hasEnded(flusherPid());
      await Deno.writeTextFile(`${a.data}/missed-${path}`, "missed");
      await nextHeartbeat();
      await a.copy.primary.check(DEADLINE_MS);
      await mirrorHas(`missed-${path}`, "missed");
    });

    const ending = index === 0 ? "a clean unmount" : "the front end";
    await step(`a flush that waits for the mirror ends with ${ending}`, async () => {
      const pid = flusherPid(), pending = `/sys/block/${loopDevices(a.site.dir)[0]}/inflight`;
      {
        using file = await Deno.open(`${a.data}/${path}`, { write: true });
        await file.write(new Uint8Array(4_096));
        await b.kill("export", "SIGSTOP");
      }
      await until("the flush waits", () => /[1-9]/.test(Deno.readTextFileSync(pending)));
      if (index === 0) {
        assert.ok((await Promise.all([a.copy.primary.unmount(), b.kill("export", "SIGCONT")]))[0]);
      } else await a.kill("front");
      await hasEnded(pid);
      await a.copy.primary.abort();
      assert.deepEqual(loopDevices(a.site.dir), []);
    });
  }
});
