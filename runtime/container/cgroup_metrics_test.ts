import assert from "node:assert/strict";
import { dirname } from "node:path";
import { CgroupMetrics } from "./cgroup_metrics.ts";

/** Creates files below a temporary directory and reads the metrics of container `a` in namespace `ns` from there. */
async function metricsOf(files: Record<string, string>) {
  const root = await Deno.makeTempDir({ prefix: "hc-metrics-" });
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(root, { recursive: true }) };
  for (const [path, text] of Object.entries(files)) {
    await Deno.mkdir(dirname(`${root}/${path}`), { recursive: true });
    await Deno.writeTextFile(`${root}/${path}`, text);
  }
  const metrics = new CgroupMetrics({ namespace: "ns", root });
  assert.throws(() => metrics.read("gone"), Deno.errors.NotFound);
  return metrics.read("a");
}

Deno.test("metrics are read from the unified cgroup hierarchy", async () => {
  const files = {
    "cgroup.controllers": "cpu io memory pids\n",
    "ns/a/cpu.stat": "usage_usec 70\nuser_usec 60\nsystem_usec 10\n",
    "ns/a/memory.current": "5000\n",
    "ns/a/memory.events": "low 0\nhigh 0\nmax 5\noom 3\noom_kill 2\n",
    "ns/a/pids.current": "7\n",
  };
  const expected = {
    cgroupVersion: 2,
    cpuUs: 70,
    cpuUserUs: 60,
    cpuKernelUs: 10,
    memoryBytes: 5000,
    memoryPeakBytes: undefined,
    ioReadBytes: 0,
    ioWriteBytes: 0,
    pids: 7,
    oomKills: 2,
  };
  assert.deepEqual(await metricsOf(files), expected);
  const optional = {
    "ns/a/memory.peak": "9000\n",
    "ns/a/io.stat": "8:0 rbytes=1 wbytes=2 rios=9 wios=9 dbytes=0 dios=0\n9:0 rbytes=3 wbytes=4\n",
  };
  const more = { memoryPeakBytes: 9000, ioReadBytes: 4, ioWriteBytes: 6 };
  assert.deepEqual(await metricsOf({ ...files, ...optional }), { ...expected, ...more });
});

Deno.test("metrics are read from the legacy cgroup hierarchies", async () => {
  const disk = "8:0 Read 1\n8:0 Write 2\n8:0 Total 3\n9:0 Read 4\n9:0 Write 5\n9:0 Total 9\nTotal 12\n";
  const metrics = await metricsOf({
    "cpuacct/ns/a/cpuacct.usage": "70999\n",
    "cpuacct/ns/a/cpuacct.stat": "user 3\nsystem 2\n",
    "memory/ns/a/memory.usage_in_bytes": "5000\n",
    "memory/ns/a/memory.max_usage_in_bytes": "9000\n",
    "memory/ns/a/memory.oom_control": "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n",
    "blkio/ns/a/blkio.throttle.io_service_bytes": disk,
    "pids/ns/a/pids.current": "7\n",
  });
  assert.deepEqual(metrics, {
    cgroupVersion: 1,
    cpuUs: 70,
    cpuUserUs: 30_000,
    cpuKernelUs: 20_000,
    memoryBytes: 5000,
    memoryPeakBytes: 9000,
    ioReadBytes: 5,
    ioWriteBytes: 7,
    pids: 7,
    oomKills: 2,
  });
});
