import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { existsSync } from "node:fs";
import { DelayRelay } from "../../../tests/support/delay_relay.ts";
import { loopDevices } from "../../../tests/support/disk.ts";
import { HAS_SERIAL_WRITES } from "../../../tests/support/storage_daemon.ts";
import { DEADLINE_MS, until } from "../../../tests/support/until.ts";
import { allDone } from "../../lib/async.ts";
import { writeAll } from "../../lib/streams.ts";
import { run } from "../context.ts";
import type { DataPath, Peer } from "../contract.ts";
import { type CopyNode, copyNodes } from "../testing/qemu_nodes.ts";
import { FULL_SPEED } from "../testing/store_node.ts";

const sizeBytes = 64 << 20;
/** No heartbeat or flush raises a count of round trips, and each `check` starts a checkpoint. */
const QUIET = { heartbeatMs: 3_600_000, flushMs: 3_600_000, checkpointMs: 0 };

for (const [path, roundTrips] of [["two-trip", 2], ["one-trip", 1]] as const) {
  Deno.test(`the ${path} path keeps copies equal with few round trips`, async (t) => {
    const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
    // The mirror has the other QEMU.
    await using nodes = await copyNodes(2, {
      hasOwnDisks: true,
      paths: [path, path === "one-trip" ? "two-trip" : "one-trip"],
    });
    const [a, b] = nodes;
    await using relay = await DelayRelay.start(b.host, { client: b.primaryHost });
    await createCopies(a, b);
    a.restartAgent(QUIET);
    await a.mount([b]);
    const count = async (bytes: number, expected: number) => {
      using file = await Deno.open(`${a.data}/log-${bytes}`, { write: true, create: true });
      const commit = async () => {
        file.seekSync(0, Deno.SeekMode.Start);
        await writeAll(file, randomBytes(bytes));
        await file.syncData();
      };
      return await relay.countRoundTrips(commit, { expected, prepare: commit });
    };

    const largeTrips = path === "one-trip" && HAS_SERIAL_WRITES ? 256 / 64 : 3;
    await step(`a commit takes ${roundTrips}, and 256 KiB at most ${largeTrips}`, async () => {
      await assertPath(a, path, path === "one-trip" ? /synchronously$/ : /QEMU 7\.2/);
      assert.equal(await count(8 << 10, roundTrips), roundTrips);
      assert.ok(await count(256 << 10, largeTrips) <= largeTrips);
    });

    await step("a heartbeat leaves the data of a waiting write alone", async () => {
      const [source, target] = [`${a.site.dir}/page`, `${a.data}/page`];
      for (const file of [source, target]) await Deno.writeTextFile(file, "x".repeat(4_096));
      await a.copy.primary.flush();
      // The script itself would meet a waiting write only by chance, so the test writes to its file.
      const pid = parseInt(await Deno.readTextFile(`${a.site.dir}/mirrors/${a.id}/front/heartbeat/ready`));
      const begun = `${a.site.dir}/begun`;
      const beat =
        `import os; fd = os.open("/proc/${pid}/fd/3", os.O_WRONLY); os.mkdir("${begun}"); os.write(fd, bytes(1))`;
      await a.kill("back", "SIGSTOP");
      const resume = async () => {
        const pending = `/sys/block/${loopDevices(a.site.dir)[0]}/inflight`;
        await until("the write waits", () => /[1-9]/.test(Deno.readTextFileSync(pending)));
        await Promise.all([
          run(["python3", "-Sc", beat]),
          until("the heartbeat begins", () => existsSync(begun)).then(() => a.copy.primary.serve([b])),
        ]);
      };
      await Promise.all([
        run(["dd", `if=${source}`, `of=${target}`, "bs=4K", "oflag=direct", "conv=notrunc"]),
        resume(),
      ]);
      await run(["cmp", source, target]);
    });

    if (path === "one-trip") {
      await step("a deleted file gives its space back on both copies", async () => {
        await Deno.writeFile(`${a.data}/deleted`, randomBytes(20 << 20));
        await a.copy.primary.flush();
        await Deno.remove(`${a.data}/deleted`);
        await a.copy.primary.flush();
        await until("both images shrink", async () => {
          await a.copy.primary.check(DEADLINE_MS);
          const usages = await allDone(nodes.map(({ copy }) => copy.usage()));
          return usages.every(({ allocatedBytes }) => allocatedBytes < 8 << 20);
        });
      });

      await step("a mirror that declines the one-trip path gets flushes, and no discards", async () => {
        await a.copy.primary.serve([]);
        await a.copy.primary.resync(needingFlushes(b), FULL_SPEED);
        await a.copy.primary.serve([needingFlushes(b)]);
        await assertPath(a, "two-trip", /a mirror has a file system that does not support/);
        assert.equal(await count(8 << 10, 2), 2);
        await assert.rejects(
          run(["fallocate", "--punch-hole", "-o", "512", "-l", "512", a.device]),
          /supported/,
        );
        await a.copy.primary.serve([b]);
        await assertPath(a, "one-trip", /deleted files keep their space/);
        assert.equal(await count(8 << 10, 1), 1);
      });
    }

    await step("parallel writes stay whole beside stamps and a new back end", async () => {
      assert.ok(await a.copy.primary.unmount());
      a.restartAgent({ heartbeatMs: 10, checkpointMs: 0 });
      await a.mount([b]);
      const { primary } = a.copy, source = `${a.site.dir}/source`;
      await Deno.writeFile(source, randomBytes(3 << 20));
      const write = async (size: string) => {
        await run(["dd", `if=${source}`, `of=${a.data}/${size}`, `bs=${size}`, "oflag=direct"]);
        await run(["cmp", source, `${a.data}/${size}`]);
      };
      const disturb = async () => {
        await primary.check(DEADLINE_MS);
        await a.kill("back", "SIGSTOP");
        await primary.serve([b]);
      };
      for (let round = 0; round < 2; round++) await allDone([...["64K", "512K", "3M"].map(write), disturb()]);
      assert.ok(await primary.unmount());
      await a.assertEqualTo(b);
    });
  });
}

Deno.test("whatever rules out a path is named, and the volume takes a safe one", async (t) => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false, paths: ["one-trip", "two-trip"] });
  const [a, b] = nodes;
  await createCopies(a, b);
  const mountsWith = async (primary: CopyNode, kind: DataPath["kind"], reason: RegExp) => {
    await using stack = new AsyncDisposableStack();
    stack.defer(() => primary.copy.primary.abort());
    await primary.mount(nodes.filter((node) => node !== primary));
    await assertPath(primary, kind, reason);
    await Deno.writeFile(`${primary.data}/file`, randomBytes(256 << 10));
    assert.ok(await primary.copy.primary.unmount());
    await a.assertEqualTo(b);
  };

  await t.step("a QEMU that fails the test", async () => {
    using _ = intercept(a, "dd", "*oflag=direct*) exit 0");
    await mountsWith(a, "two-trip", /wrong data in a test of parallel writes/);
    a.restartAgent();
  });

  await t.step("a file system that refuses synchronous files", async () => {
    for (
      const [node, reason] of [
        [a, /of its node does not support/],
        [b, /a mirror has .* does not support/],
      ] as const
    ) {
      await using _ = await moveToTmpfs(node);
      await mountsWith(a, "two-trip", reason);
    }
  });

  await t.step("a kernel without fusectl", async () => {
    using _ = intercept(b, "sh", "*max_background*) exit 1");
    await mountsWith(b, "buffered", /fusectl/);
  });

  await t.step("a kernel that refuses direct I/O", async () => {
    using _ = intercept(a, "losetup", "*--direct-io*) exit 1");
    await mountsWith(a, "buffered", /does not allow direct I\/O/);
  });
});

async function createCopies(primary: CopyNode, mirror: CopyNode): Promise<void> {
  for (const node of [primary, mirror]) await node.copy.create({ sizeBytes, isBlank: node === mirror });
  await primary.copy.primary.resync(mirror, FULL_SPEED);
}

async function assertPath(node: CopyNode, kind: DataPath["kind"], reason: RegExp): Promise<void> {
  const found = (await node.copy.primary.dataPath())!;
  assert.match(found.reason, reason);
  assert.equal(found.kind, kind);
}

/** Returns a peer that ignores the wish for the one-trip path. */
function needingFlushes(node: CopyNode): Peer {
  return { ...node, open: (request, signal) => node.open({ ...request, wantsOneTrip: undefined }, signal) };
}

/** Until the disposal, a branch of the shell's `case` handles the calls of a program whose arguments it matches. */
function intercept({ site }: CopyNode, program: string, branch: string): Disposable {
  const dir = Deno.makeTempDirSync({ dir: site.dir }), former = Deno.env.get("PATH")!;
  const script = `#!/bin/sh\ncase "$*" in ${branch} ;; esac\nPATH=\${PATH#*:}\nexec ${program} "$@"\n`;
  Deno.writeTextFileSync(`${dir}/${program}`, script, { mode: 0o755 });
  Deno.env.set("PATH", `${dir}:${former}`);
  return { [Symbol.dispose]: () => Deno.env.set("PATH", former) };
}

/** Keeps a node's image on tmpfs, which has no synchronous files, until the disposal. */
async function moveToTmpfs({ image }: CopyNode): Promise<AsyncDisposable> {
  const moved = await Deno.makeTempFile({ dir: "/dev/shm" });
  await run(["mv", image, moved]);
  await Deno.symlink(moved, image);
  return { [Symbol.asyncDispose]: () => run(["mv", moved, image]) };
}
