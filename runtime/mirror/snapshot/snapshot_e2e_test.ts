import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { existsSync, readdirSync } from "node:fs";
import { loopDevices } from "../../../tests/support/disk.ts";
import { fake } from "../../../tests/support/fake.ts";
import { DEADLINE_MS, until } from "../../../tests/support/until.ts";
import { diskLevelOf } from "../../kernel/disk_level.ts";
import { AbortScope } from "../../lib/async.ts";
import { runCommand } from "../../lib/command.ts";
import { silentLog } from "../../lib/log.ts";
import { type CopyContext, run } from "../context.ts";
import { SystemCalls } from "../system_calls.ts";
import { copyNodes } from "../testing/qemu_nodes.ts";
import { FULL_SPEED } from "../testing/store_node.ts";
import { SnapshotDisk } from "./snapshot_disk.ts";
import { SnapshotMount } from "./snapshot_mount.ts";

const MIB = 2 ** 20;
const { signal } = FULL_SPEED;

for (const path of ["two-trip", "one-trip"] as const) {
  Deno.test(`a snapshot on the ${path} path is right or broken, and fails no write`, async (t) => {
    const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
    await using nodes = await copyNodes(1, { hasOwnDisks: true, paths: [path] });
    const [a] = nodes, dir = `${a.site.dir}/mirrors/${a.id}`, disk = a.site.disk!.path;
    await a.copy.create({ sizeBytes: 64 * MIB });
    await a.mount([]);
    const overwrite = (mib = 1) =>
      run(["dd", "if=/dev/urandom", `of=${a.data}/table`, "bs=1M", `count=${mib}`, "conv=notrunc,fsync"]);
    const take = async () => {
      const snapshot = await a.copy.primary.prepareSnapshot(signal);
      await snapshot.take(signal);
      await snapshot.open();
      return snapshot;
    };
    const pid = () => parseInt(Deno.readTextFileSync(`${dir}/snapshot0/daemon/ready`));
    const isRemoved = () => !readdirSync(dir).some((name) => name.startsWith("snapshot"));
    await overwrite(8);

    await step("it is read-only, keeps inodes and times, and saves no empty space", async () => {
      const [content, before] = [await Deno.readFile(`${a.data}/table`), await Deno.stat(`${a.data}/table`)];
      await using snapshot = await take();
      const table = `${await snapshot.open()}/data/table`;
      await overwrite(12);
      const { ino, ctime } = await Deno.stat(table);
      assert.deepEqual([ino, ctime], [before.ino, before.ctime]);
      assert.equal(Buffer.compare(await Deno.readFile(table), content), 0);
      await assert.rejects(Deno.remove(table), /Read-only/);
      assert.ok(512 * (await Deno.stat(`/proc/${pid()}/fd/3`)).blocks! < 10 * MIB);
      await snapshot.verify();
    });

    await step("a block that cannot be saved breaks it", async () => {
      await using snapshot = await take();
      await run(["prlimit", `--pid=${pid()}`, "--fsize=0"]);
      await overwrite();
      await assert.rejects(snapshot.verify(), /could not be saved/);
    });

    await step("a stopped daemon breaks it", async () => {
      await using snapshot = await take();
      Deno.kill(pid(), "SIGSTOP");
      await overwrite();
      await assert.rejects(snapshot.verify(), { code: "unavailable" });
    });

    await step("it gives its space back before the disk is full", async () => {
      await using snapshot = await take();
      const freeBytes = async () => (await diskLevelOf(disk)).free.bytes;
      await run(["fallocate", "-l", String(await freeBytes() - 24 * MIB), `${disk}/other`]);
      await overwrite(8);
      await until("the snapshot breaks", () => snapshot.broken.aborted);
      await assert.rejects(snapshot.verify(), { code: "exhausted", message: /free space/ });
      await until("the space is free", async () => await freeBytes() > 22 * MIB);
      await Deno.remove(`${disk}/other`);
    });

    await step("it ends with a killed agent, and the next one removes the rest", async () => {
      const agent = `
        import { QemuBlockStore } from "${import.meta.resolve("../mod.ts")}";
        const [stateDir, daemonProgram, id, image] = Deno.args, { signal } = new AbortController();
        const { primary } = new QemuBlockStore({ stateDir, daemonProgram, log: console }).copy(id, image);
        const snapshot = await primary.prepareSnapshot(signal);
        await snapshot.take(signal);
        await snapshot.open();
        Deno.kill(Deno.pid, "SIGKILL");`;
      const args = ["eval", agent, a.site.dir, a.site.daemonProgram!, a.id, a.image];
      assert.equal((await new Deno.Command(Deno.execPath(), { args }).output()).signal, "SIGKILL");
      await until("the old blocks are freed", () => !existsSync(`/proc/${pid()}/cwd`));
      await overwrite();
      await a.copy.primary.check(DEADLINE_MS);
      await until("the rest is removed", isRemoved);
    });

    await step("an unmount is clean although a reader has a file open", async () => {
      {
        await using snapshot = await take();
        using _file = await Deno.open(`${await snapshot.open()}/data/table`);
        assert.ok(await a.copy.primary.unmount());
        await assert.rejects(snapshot.verify(), /unmounted/);
        assert.deepEqual(await a.store.active(), []);
      }
      await until("no loop device is left", () => loopDevices(a.site.dir).length === 0);
      await run(["e2fsck", "-f", "-n", a.image]);
    });

    const calls = new SystemCalls();
    const context = fake<CopyContext>({
      dir,
      calls,
      log: silentLog,
      daemonProgram: a.site.daemonProgram,
      cgroup: undefined,
      diskReserve: 0,
      inNetwork: <T>(create: () => T) => create(),
    });

    await step("no block is saved while it is being read from the live image", async () => {
      await using stack = new AsyncDisposableStack();
      const slow = new SnapshotDisk(context, "slow"), blockdev = { driver: "null-co", "latency-ns": 1e12 };
      stack.defer(() => slow.remove());
      await slow.start({ path: a.image, blockdev }, { sizeBytes: 64 * MIB, signal });
      const writer = new Deno.Command("qemu-io", {
        args: ["-f", "raw", "nbd+unix:///target?socket=nbd"],
        cwd: `${dir}/slow/daemon`,
        stdin: "piped",
        stdout: "piped",
        signal: stack.use(new AbortScope([], { timeoutMs: DEADLINE_MS })).signal,
      }).spawn();
      // Its first output shows that it is connected, which is not possible while a read waits.
      const output = writer.stdout.pipeThrough(new TextDecoderStream()).values();
      await output.next();
      const reader = new Deno.Command("dd", { args: [`if=${slow.device}`, "count=1"], stderr: "null" })
        .spawn();
      stack.defer(async () => void await Promise.all([slow.interrupt(), reader.status]));
      await until(
        "the read waits",
        () => /^\d+ 0x[03] \w+ 0x200 /.test(Deno.readTextFileSync(`/proc/${reader.pid}/syscall`)),
      );
      await new Blob(["aio_write 0 64k\nwrite 1M 64k\nwrite 2M 64k\nsigraise 9\n"]).stream().pipeTo(
        writer.stdin,
      );
      const [parts] = await Promise.all([Array.fromAsync(output), writer.status]);
      assert.deepEqual(parts.join("").match(/(?<=offset )\d+/g)?.map(Number), [MIB, 2 * MIB]);
    });

    await step("only files that may lack data get a new ctime", async () => {
      const ctimeMs = async (unflushedSinceMs?: number) => {
        const mount = new SnapshotMount(context, "slow");
        try {
          await mount.mount(a.image, { unflushedSinceMs, signal });
          // Deno rounds ctime down to whole seconds, and the file may have been written within this second.
          const args = ["--format=%.3Z", `${mount.root}/data/table`];
          return 1_000 * Number((await runCommand({ program: "stat", args, timeoutMs: DEADLINE_MS })).stdout);
        } finally {
          await mount.remove();
        }
      };
      const writtenMs = await ctimeMs();
      assert.equal(await ctimeMs(writtenMs + 3_000), writtenMs);
      assert.ok(await ctimeMs(writtenMs) > writtenMs);
    });
  });
}
