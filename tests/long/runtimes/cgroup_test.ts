import assert from "node:assert/strict";
import { getPriority } from "node:os";
import { type CgroupOf, isUnified, readCgroup, readCgroupLimits } from "../../support/cgroup.ts";
import { residueOf } from "../../e2e/support/residue.ts";
import { until } from "../../support/until.ts";
import { IMAGE, sharedAgent } from "../../e2e/support/shared_agent.ts";

const MIB = 1 << 20;

Deno.test("the kernel enforces limits and devices, and cgroups are removed", async () => {
  const agent = await sharedAgent();
  const before = await residueOf(agent, []);

  const limits = ["--cpu", "0.5", "--mem", "64", "--pids-limit", "20"];
  const id = await agent.spawn("--image-ref", IMAGE, "--ports", "8080:8080", ...limits);
  await until("the page comes", async () => (await agent.page(id)).startsWith("Hello"));
  const cgroup = { namespace: agent.namespace, id };
  const { cpuQuotaUs, cpuPeriodUs, memoryBytes, swapBytes = 0, pids } = readCgroupLimits(cgroup);
  assert.deepEqual([cpuQuotaUs, cpuPeriodUs], [50_000, 100_000]);
  assert.deepEqual([memoryBytes, swapBytes, pids], [64 * MIB, 0, 20]);
  // All containers together have the weight of the machine's CPUs.
  const weight = isUnified() ? { file: "cpu.weight", perCpu: 100 } : { file: "cpu.shares", perCpu: 1_024 };
  const all = readCgroup({ ...cgroup, id: "." }, { controller: "cpu", file: weight.file });
  assert.equal(all, String(weight.perCpu * navigator.hardwareConcurrency));

  assert.equal(await agent.ok("exec", id, "--", "sh", "-c", "echo in it | tee /proc/1/fd/1"), "in it\n");
  await until("the log has it", async () => (await agent.ok("logs", id)).includes("in it"));

  // The host creates the device nodes, because a container cannot. Their mode allows everyone to open them,
  // so that only the cgroup can deny access. In a user namespace the kernel denies all of them.
  const root = await agent.spawn("--image-ref", IMAGE, "--userns", "host");
  const pid = mainPid({ ...cgroup, id: root });
  await agent.host.run("mknod", "-m", "666", `/proc/${pid}/root/dev/allowed`, "c", "1", "5");
  await agent.host.run("mknod", "-m", "666", `/proc/${pid}/root/dev/other`, "c", "10", "229");
  assert.equal((await agent.cli(["exec", root, "--", "sh", "-c", ": </dev/allowed"])).code, 0);
  const other = await agent.cli(["exec", root, "--", "sh", "-c", ": </dev/other"]);
  assert.match(other.err, /Operation not permitted/);

  for (const each of [id, root]) await agent.ok("stop", each);
  const { agentFds: _, containerdFds: __, ...after } = await residueOf(agent, [id, root]);
  const { agentFds: _before, containerdFds: __before, ...expected } = before;
  assert.deepEqual(after, expected);
});

Deno.test({
  name: "only threads that process requests have short time slices",
  ignore: !hasTimeSlices(),
  async fn() {
    const agent = await sharedAgent();
    const [server, job] = [
      await agent.spawn("--image-ref", IMAGE, "--ports", "8080:8080"),
      await agent.spawn("--image-ref", IMAGE),
    ];
    const areShort = () =>
      [server, job].map((id) => hasShortSlice(mainPid({ namespace: agent.namespace, id })));
    assert.deepEqual(areShort(), [true, false]);
    for (const id of [server, job]) await agent.ok("restart", id);
    assert.deepEqual(areShort(), [true, false]);

    assert.equal(hasShortSlice(agent.pid!), false);
    const [proxy] = await agent.proxyPids();
    const threads = [...Deno.readDirSync(`/proc/${proxy}/task`)].map(({ name }) => Number(name));
    assert.ok(threads.some(hasShortSlice));
  },
});

Deno.test({
  name: "the agent's main thread goes before the programs that it starts",
  ignore: getPriority() !== 0,
  async fn() {
    const agent = await sharedAgent();
    assert.ok(getPriority(agent.pid!) < getPriority(agent.containerdPid));
  },
});

/** Returns the pid of a container's main process. */
function mainPid(cgroup: CgroupOf): number {
  return Number(readCgroup(cgroup, { controller: "pids", file: "cgroup.procs" })?.split("\n")[0]);
}

/** Reports whether a thread or the main thread of a process has a short time slice. */
function hasShortSlice(thread: number): boolean {
  return /^se\.slice +: +200000$/m.test(Deno.readTextFileSync(`/proc/${thread}/sched`));
}

/** Reports whether the kernel has time slices per thread (since Linux 6.12). */
function hasTimeSlices(): boolean {
  const [major, minor] = Deno.osRelease().split(".").map(Number);
  return major > 6 || (major === 6 && minor >= 12);
}
