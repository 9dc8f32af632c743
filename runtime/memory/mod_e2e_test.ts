import assert from "node:assert/strict";
import { until } from "../../tests/support/until.ts";
import { removeCgroup } from "../kernel/cgroups.ts";
import { runCommand } from "../lib/command.ts";
import { silentLog } from "../lib/log.ts";
import type { Command } from "../volumes/sandbox.ts";
import { MemoryCgroup } from "./cgroup.ts";
import { withOomKillPriority } from "./oom_priority.ts";
import { NodeMemory } from "./mod.ts";
import { OomKills } from "./oom_kills.ts";

const MIB = 2 ** 20;
/** Takes as many MiB as each line of its input says, and then answers. */
const ALLOCATOR = ["-e", '$| = 1; while (<STDIN>) { push @held, "x" x 2 ** 20 for 1 .. $_; print "\n" }'];

Deno.test("a full memory ends the backup, then the culprit, and never the database", async () => {
  await using stack = new AsyncDisposableStack();
  const namespace = `hc-memory-${crypto.randomUUID().slice(0, 8)}`;
  const all = MemoryCgroup.top().child(namespace);
  await Deno.mkdir(all.dir);
  stack.defer(() => removeCgroup(all.dir));
  if (all.isUnified) {
    for (const dir of ["..", "."]) {
      await Deno.writeTextFile(`${all.dir}/${dir}/cgroup.subtree_control`, "+memory");
    }
  }
  const swap = all.isUnified ? "swap.max" : "swappiness";
  if (all.read(swap) !== "") await Deno.writeTextFile(`${all.dir}/memory.${swap}`, "0");
  const root = await Deno.makeTempDir({ prefix: "hc-memory-" });
  stack.defer(() => Deno.remove(root, { recursive: true }));
  await Deno.mkdir(`${root}/proc`);
  await Deno.symlink("/sys", `${root}/sys`);
  await Deno.writeTextFile(`${root}/proc/meminfo`, `MemAvailable: ${(64 + 100) * 1024} kB\n`);
  const memory = new NodeMemory(namespace, root);
  await memory.adjustLimit();

  /** Returns a function that lets the process grow, and reports whether it has survived. */
  const start = ({ program, args }: Command) => {
    const child = new Deno.Command(program, { args: [...args], stdin: "piped", stdout: "piped" }).spawn();
    const [input, output] = [child.stdin.getWriter(), child.stdout.getReader()];
    stack.defer(async () => void await Promise.allSettled([input.close(), output.cancel(), child.status]));
    return (mib: number) =>
      input.write(new TextEncoder().encode(`${mib}\n`)).then(
        async () => !(await output.read()).done,
        () => false,
      );
  };
  const container = async (id: string, limitMib: number) => {
    const cgroup = all.child(id);
    await Deno.mkdir(cgroup.dir);
    await cgroup.setLimit(limitMib * MIB);
    return start({
      program: "sh",
      args: ["-c", 'echo 0 >"$0/cgroup.procs"; exec perl "$@"', cgroup.dir, ...ALLOCATOR],
    });
  };
  const kills = new OomKills(all);
  const database = await container("database", 512);
  const leak = await container("leak", 512);
  const backup = start(withOomKillPriority({ program: "perl", args: ALLOCATOR }, namespace));
  assert.deepEqual([await database(35), await backup(25), await leak(45)], [true, true, true]);
  assert.deepEqual([await backup(0), await leak(100), await database(0)], [false, false, true]);
  assert.deepEqual(["database", "leak", "leak"].map((id) => kills.take(id)), [undefined, "node", undefined]);

  // A leak stalls just short of the limit. That is harmless until a container must read its code again.
  const stalled = await container("stalled", 512);
  while (all.limitBytes() - all.measure().usedBytes > 10 * MIB) assert.ok(await stalled(1));
  await memory.endThrashing();
  await memory.endThrashing();
  assert.ok(await stalled(0));
  await runEvictedProgram(all.child("database"));
  await until("the leak is killed", async () => {
    await memory.endThrashing();
    return !await stalled(0);
  });
  assert.deepEqual([await database(0), kills.take("stalled")], [true, "node"]);

  const small = await container("small", 16);
  assert.deepEqual([await small(32), kills.take("small")], [false, "limit"]);

  await Deno.writeTextFile(`${root}/proc/meminfo`, "MemAvailable: 0 kB\n");
  await memory.adjustLimit();
  assert.ok(await database(1), "a falling limit kills nothing");
  await memory.limitContainers(silentLog)[Symbol.asyncDispose]();
  assert.equal(all.limitBytes(), Infinity);
});

/** Runs a program in a cgroup after dropping it from the page cache. It lies in /var/tmp, because /tmp may have no disk. */
async function runEvictedProgram({ dir }: MemoryCgroup): Promise<void> {
  const script = /* sh */ `copy=$(mktemp -p /var/tmp); trap 'rm "$copy"' EXIT
    dd if=/bin/bash of="$copy" conv=fsync; dd if="$copy" iflag=nocache count=0; chmod +x "$copy"
    echo 0 >"$0/cgroup.procs"; "$copy" -c :`;
  const { code, stderr } = await runCommand({
    program: "sh",
    args: ["-ec", script, dir],
    timeoutMs: Infinity,
  });
  assert.equal(code, 0, stderr);
}
