import assert from "node:assert/strict";
import { dirname } from "node:path";
import { create, toBinary } from "@bufbuild/protobuf";
import { AnySchema } from "@bufbuild/protobuf/wkt";
import * as v1 from "../../proto/gen/containerd/cgroups/v1/metrics_pb.ts";
import * as v2 from "../../proto/gen/containerd/cgroups/v2/metrics_pb.ts";
import { Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import { fake } from "../../tests/support/fake.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { silentLog } from "../lib/log.ts";
import { CgroupMetrics } from "./cgroup_metrics.ts";
import { MAX_LAST_METRICS, parseUsage, TaskMetrics } from "./metrics.ts";
import { parseAgeMs } from "../kernel/processes.ts";

Deno.test("metrics of cgroups v1 are parsed", () => {
  const metrics = create(v1.MetricsSchema, {
    cpu: { usage: { total: 5_000_999n, user: 3_000_000n, kernel: 2_000_999n } },
    memory: { usage: { usage: 10n, max: 20n, limit: 30n } },
    blkio: {
      ioServiceBytesRecursive: [
        { op: "Read", major: 8n, value: 1n },
        { op: "Write", major: 8n, value: 2n },
        { op: "Read", major: 9n, value: 4n },
        { op: "Total", major: 8n, value: 3n },
      ],
    },
    pids: { current: 7n },
    memoryOomControl: { oomKill: 1n },
  });
  // containerd omits the usual prefix of type URLs, but some shims add it.
  for (const prefix of ["", "types.containerd.io/"]) {
    const data = create(AnySchema, {
      typeUrl: `${prefix}io.containerd.cgroups.v1.Metrics`,
      value: toBinary(v1.MetricsSchema, metrics),
    });
    assert.deepEqual(parseUsage(data), {
      cpuUs: 5_000,
      cpuUserUs: 3_000,
      cpuKernelUs: 2_000,
      memoryBytes: 10,
      memoryPeakBytes: 20,
      ioReadBytes: 5,
      ioWriteBytes: 2,
      pids: 7,
      oomKills: 1,
    });
  }
});

Deno.test("metrics of cgroups v2 are parsed, with and without the memory peak", () => {
  const metrics = create(v2.MetricsSchema, {
    cpu: { usageUsec: 5n, userUsec: 3n, systemUsec: 2n },
    memory: { usage: 10n },
    io: { usage: [{ rbytes: 1n, wbytes: 2n }, { rbytes: 3n, wbytes: 4n }] },
    pids: { current: 7n },
    memoryEvents: { oomKill: 2n },
  });
  const data = (fields: typeof metrics) =>
    create(AnySchema, {
      typeUrl: "io.containerd.cgroups.v2.Metrics",
      value: toBinary(v2.MetricsSchema, fields),
    });
  const usage = parseUsage(data(metrics));
  assert.deepEqual(usage, {
    cpuUs: 5,
    cpuUserUs: 3,
    cpuKernelUs: 2,
    memoryBytes: 10,
    memoryPeakBytes: undefined,
    ioReadBytes: 4,
    ioWriteBytes: 6,
    pids: 7,
    oomKills: 2,
  });
  metrics.memory!.maxUsage = 99n;
  assert.equal(parseUsage(data(metrics))?.memoryPeakBytes, 99);
});

Deno.test("metrics of unknown types are ignored; huge counters stay numbers", () => {
  assert.equal(parseUsage(create(AnySchema, { typeUrl: "io.containerd.other.Stats" })), undefined);
  const huge = create(v2.MetricsSchema, { cpu: { usageUsec: 2n ** 64n - 1n } });
  const data = create(AnySchema, {
    typeUrl: "io.containerd.cgroups.v2.Metrics",
    value: toBinary(v2.MetricsSchema, huge),
  });
  assert.equal(parseUsage(data)?.cpuUs, Number.MAX_SAFE_INTEGER);
});

Deno.test("a process's age is parsed regardless of its name", () => {
  const stat = `7 (a) b (c) S ${Array.from({ length: 18 }, (_, i) => i).join(" ")} 1234 0`;
  assert.equal(parseAgeMs(stat, "20.50 3.00\n"), 20_500 - 12_340);
  assert.equal(parseAgeMs(stat, "1.00 3.00\n"), 0);
  assert.equal(parseAgeMs("", "x"), undefined);
});

Deno.test("rule 8: the last metrics of a limited number of tasks are kept", async () => {
  const containerd = fakeTasks();
  const metrics = new TaskMetrics({ client: containerd.client, log: silentLog });
  for (let i = 0; i <= MAX_LAST_METRICS; i++) await metrics.keepLast(`c${i}`, { pid: 1 });
  containerd.areGone = true;
  assert.equal((await metrics.read("c1")).isLast, true);
  await assert.rejects(
    metrics.read("c0"),
    (error) => error instanceof RuntimeError && error.code === "not-found",
  );
});

Deno.test("without a response of the shim the last metrics are returned", async () => {
  const containerd = fakeTasks();
  const metrics = new TaskMetrics({ client: containerd.client, log: silentLog });
  const first = await metrics.read("c1");
  containerd.failure = cannot("call", "timeout", "no answer");
  assert.deepEqual(await metrics.read("c1"), first);
  await assert.rejects(metrics.read("c2"), /no answer/);
  await metrics.keepLast("c1", { pid: 1 });
  await metrics.keepLast("c2", { pid: 1 });
  assert.equal((await metrics.read("c1")).isLast, true);
});

Deno.test("a container whose process is known to run is measured with one call", async () => {
  const containerd = fakeTasks();
  const metrics = new TaskMetrics({ client: containerd.client, log: silentLog });
  assert.equal((await metrics.read("c1", { pid: Deno.pid })).pid, Deno.pid);
  assert.equal(containerd.gets, 0);
  const endedPid = 2 ** 30; // above the kernel's maximum
  assert.equal((await metrics.read("c1", { pid: endedPid })).pid, 1);
  assert.equal(containerd.gets, 1);
});

Deno.test("a runc container is measured without containerd, also at its end", async () => {
  const cgroupRoot = await Deno.makeTempDir({ prefix: "hc-metrics-" });
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(cgroupRoot, { recursive: true }) };
  await Deno.mkdir(`${cgroupRoot}/ns/c1`, { recursive: true });
  await Deno.writeTextFile(`${cgroupRoot}/cgroup.controllers`, "cpu memory pids\n");
  const files = {
    "cpu.stat": "usage_usec 70\n",
    "memory.current": "5\n",
    "memory.events": "",
    "pids.current": "1\n",
  };
  for (const [name, text] of Object.entries(files)) {
    await Deno.writeTextFile(`${cgroupRoot}/ns/c1/${name}`, text);
  }
  const containerd = fakeTasks();
  const metrics = new TaskMetrics({ client: containerd.client, log: silentLog }, { cgroupRoot });
  const read = (runtime: string, pid = Deno.pid) => metrics.read("c1", { pid, runtime });
  assert.equal((await read("runsc")).cpuUs, 0);
  const endedPid = 2 ** 30; // above the kernel's maximum
  assert.equal((await read("runc", endedPid)).cpuUs, 0);
  containerd.failure = cannot("call", "timeout", "no answer");
  const { cpuUs, pid, isLast, ageMs } = await read("runc");
  assert.deepEqual([cpuUs, pid, isLast], [70, Deno.pid, false]);
  assert.ok(ageMs !== undefined);
  assert.equal((await metrics.read("c1")).cpuUs, 70);
  await Deno.writeTextFile(`${cgroupRoot}/ns/c1/cpu.stat`, "usage_usec 90\n");
  await metrics.keepLast("c1", { pid: endedPid, exitCode: 137, runtime: "runc" });
  containerd.failure = undefined;
  const last = await metrics.read("c1");
  assert.deepEqual([last.cpuUs, last.pid, last.exitCode, last.isLast], [90, endedPid, 137, true]);
  metrics.expectStart("c1");
  assert.equal((await metrics.read("c1")).isLast, false);
});

/** Simulates a containerd whose tasks all have the same metrics. */
function fakeTasks() {
  const data = create(AnySchema, { typeUrl: "io.containerd.cgroups.v2.Metrics" });
  const containerd = {
    areGone: false,
    gets: 0,
    failure: undefined as Error | undefined,
  };
  const answer = <T>(value: T) => {
    if (containerd.failure !== undefined) return Promise.reject(containerd.failure);
    if (containerd.areGone) return Promise.reject(cannot("call", "not-found", "not found"));
    return Promise.resolve(value);
  };
  const tasks = {
    metrics: ({ filters }: { filters: string[] }) => answer({ metrics: [{ id: filters[0].slice(4), data }] }),
    get: () => {
      containerd.gets++;
      return answer({ process: { pid: 1, status: Status.RUNNING, exitStatus: 0 } });
    },
  };
  return Object.assign(containerd, { client: fake<ContainerdClient>({ namespace: "ns", tasks }) });
}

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
    "blkio/ns/a/blkio.throttle.io_service_bytes_recursive": disk,
    "pids/ns/a/pids.current": "7\n",
  });
  assert.deepEqual(metrics, {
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
