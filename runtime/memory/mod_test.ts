import assert from "node:assert/strict";
import { dirname } from "node:path";
import { MemoryCgroup } from "./cgroup.ts";
import { NodeMemory } from "./mod.ts";
import { type ReportedEvent, withOomKills } from "./oom_events.ts";
import { OomKills } from "./oom_kills.ts";

const MIB = 2 ** 20;
const TOP = "sys/fs/cgroup";

/** A directory with the kernel's files for cgroups v2. */
function machine(files: Record<string, string | number>) {
  const root = Deno.makeTempDirSync({ prefix: "hc-memory-" });
  const write = (path: string, content: string | number) => {
    Deno.mkdirSync(dirname(`${root}/${path}`), { recursive: true });
    Deno.writeTextFileSync(`${root}/${path}`, `${content}\n`);
  };
  write(`${TOP}/cgroup.controllers`, "memory");
  for (const [path, content] of Object.entries(files)) write(path, content);
  const containers = MemoryCgroup.top(`${root}/${TOP}`).child("ns");
  return { root, write, containers, [Symbol.dispose]: () => Deno.removeSync(root, { recursive: true }) };
}

function meminfo(mib: Record<string, number>) {
  return {
    "proc/meminfo": Object.entries(mib).map(([name, size]) => `${name}: ${size * 1024} kB`).join("\n"),
  };
}

/** Returns the files in /proc of a process with that much anonymous memory. */
function program(pid: number, { mib = 300, cgroup = "user.slice", adjustment = 0 } = {}) {
  return {
    [`proc/${pid}/status`]: `RssAnon:\t  ${mib * 1024} kB\nRssFile:\t  9000 kB`,
    [`proc/${pid}/cgroup`]: `0::/${cgroup}`,
    [`proc/${pid}/oom_score_adj`]: adjustment,
  };
}

Deno.test("the common limit is what containers use and what is free, less 64 MiB", async () => {
  const rows: [string, Record<string, string | number>, number][] = [
    ["caches count once", {}, 636],
    ["it rises again", { [`${TOP}/ns/memory.max`]: 250 * MIB }, 636],
    ["it stays above use and dirty files", meminfo({ MemAvailable: 0 }), 242],
    [
      "a slow leak cannot raise it",
      { ...meminfo({ MemAvailable: 60 }), [`${TOP}/ns/memory.max`]: 210 * MIB },
      210,
    ],
    ["other programs can swap", meminfo({ MemAvailable: 500, SwapFree: 2000, AnonPages: 556 }), 736],
    ["a build does not lower it", program(1), 936],
    ["nor do several compilers", { ...program(1, { mib: 30 }), ...program(2, { mib: 30 }) }, 696],
    ["small programs lower it", program(1, { mib: 40 }), 636],
    ["the node's daemons lower it", { ...program(1, { adjustment: -999 }), ...program(Deno.pid) }, 636],
    ["a container is no other program", program(1, { cgroup: "ns/db", adjustment: 100 }), 636],
    ["ZFS gives way", { "proc/spl/kstat/zfs/arcstats": `c_min 4 ${10 * MIB}\nsize 4 ${110 * MIB}` }, 736],
    [
      "the node is a container",
      { [`${TOP}/memory.max`]: 600 * MIB, [`${TOP}/memory.current`]: 300 * MIB },
      436,
    ],
  ];
  for (const [name, files, limitMib] of rows) {
    using node = machine({
      ...meminfo({ MemAvailable: 500 }),
      [`${TOP}/ns/memory.max`]: "max",
      [`${TOP}/ns/memory.current`]: 500 * MIB,
      [`${TOP}/ns/memory.stat`]: `anon ${200 * MIB}\nactive_file ${280 * MIB}\nslab_reclaimable ${
        20 * MIB
      }\nfile_dirty ${10 * MIB}`,
      ...files,
    });
    await new NodeMemory("ns", node.root).adjustLimit();
    assert.equal(node.containers.limitBytes() / MIB, limitMib, name);
  }
});

Deno.test("each kill is reported once, with its cause, and only for its container", async () => {
  using node = machine({ [`${TOP}/ns/other/memory.events`]: "oom 0\noom_kill 0" });
  async function* source(): AsyncGenerator<ReportedEvent> {
    node.write(`${TOP}/ns/a/memory.events`, "oom 1\noom_kill 1");
    yield { type: "oom", id: "a" };
    node.write(`${TOP}/ns/a/memory.events`, "oom 1\noom_kill 2");
    yield { type: "oom", id: "other" };
    yield { type: "exit", id: "a", pid: 1, exitCode: 137, atMs: 0 };
    yield { type: "oom", id: "a" };
  }
  const events = withOomKills(source, {
    cgroups: new OomKills(node.containers),
    vms: { owners: () => [], oomKills: () => 0 },
    signal: new AbortController().signal,
  });
  const seen = await Array.fromAsync(events, (event) => event.type === "oom" ? event.cause : event.type);
  assert.deepEqual(seen, ["limit", "node", "exit"]);
});
