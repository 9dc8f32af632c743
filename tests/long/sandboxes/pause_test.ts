import assert from "node:assert/strict";
import { existsSync, globSync } from "node:fs";
import { Status } from "../../../proto/gen/containerd/v1/types/task_pb.ts";
import { DISK_IMAGE } from "../../../runtime/container/own_disks.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { step } from "../../e2e/support/live_cluster.ts";
import { laterQemuDir, vmFlags } from "../../support/guest_kernel.ts";
import { type SandboxClient, workloadOf } from "../../support/sandbox_client.ts";
import { until } from "../../support/until.ts";
import { POOL, SETTLE_MS, tenantOf } from "./setup.ts";

/** Starts a process that outlives its command, and prints its pid. */
const BACKGROUND = "setsid sleep 3600 </dev/null >/dev/null 2>&1 & echo $!";

/** A sandbox whose life E2B's calls control, and whose commands run through /v1. */
class PausableSandbox {
  private constructor(
    private readonly agent: LiveAgent,
    readonly client: SandboxClient,
    readonly id: string,
  ) {}

  static async create(agent: LiveAgent, client: SandboxClient, fields = {}): Promise<PausableSandbox> {
    const body = { templateID: POOL, timeout: 3_600, ...fields };
    const { status, text } = await callE2b(agent, { token: client.token, path: "/sandboxes", body });
    assert.equal(status, 201, text);
    const id = JSON.parse(text).sandboxID.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
    return new PausableSandbox(agent, client, id);
  }

  get workload(): string {
    return workloadOf(this.id);
  }

  async call(verb: "pause" | "connect" | "timeout", body = {}): Promise<void> {
    const path = `/sandboxes/${this.id.replaceAll("-", "")}/${verb}`;
    const { status, text } = await callE2b(this.agent, { token: this.client.token, path, body });
    assert(status >= 200 && status < 300, `${status} ${text}`);
  }

  resume(): Promise<void> {
    return this.call("connect", { timeout: 3_600 });
  }

  async run(script: string): Promise<string> {
    const { stdout, stderr, exitCode } = await this.client.run(this.id, script);
    assert.equal(exitCode, 0, stderr);
    return stdout.trim();
  }

  async processState(): Promise<"suspended" | "frozen" | "running"> {
    if (existsSync(`${this.agent.dataDir}/vm-memory/${this.workload}/memory.age`)) return "suspended";
    await using containerd = this.agent.containerd();
    const { process } = await containerd.tasks.get({ containerId: this.workload });
    return process?.status === Status.PAUSED ? "frozen" : "running";
  }

  /** Returns the status in `hypercore list`. */
  async status(): Promise<string | undefined> {
    const listed: { id: string; status: string }[] = JSON.parse(await this.agent.ok("list", POOL, "--json"));
    return listed.find(({ id }) => id === this.workload)?.status;
  }
}

function callE2b(agent: LiveAgent, { token, path, body }: { token: string; path: string; body: object }) {
  const headers = { "x-api-key": token, "content-type": "application/json" };
  return agent.request({ port: 8001, path, headers, body: JSON.stringify(body), timeoutMs: SETTLE_MS });
}

/** Restarts the node. The disks of its containers lose what their file systems have not written yet. */
async function cutPower(agent: LiveAgent, { losesDisks = false } = {}): Promise<void> {
  const disks = globSync(`${agent.dataDir}/containerd/**/snapshots/*/fs/${DISK_IMAGE}`).map((path) => ({
    path,
    bytes: Deno.readFileSync(path),
  }));
  assert(disks.length > 0);
  await agent.killMachine();
  await agent.loseState();
  for (const { path, bytes } of disks) {
    await Deno.remove(path);
    if (!losesDisks) await Deno.writeFile(path, bytes, { mode: 0o600 });
  }
  await agent.run({ deadlineMs: SETTLE_MS });
}

async function billedSeconds(agent: LiveAgent): Promise<number> {
  return JSON.parse(await agent.ok("usage", POOL, "--since", "1d", "--json")).usage[0].runningSeconds;
}

for (const runtime of ["runc", "runsc", "vm"]) {
  Deno.test(`with ${runtime}, a paused sandbox keeps its files until it is deleted`, async (t) => {
    const options = runtime === "vm" ? { flags: await vmFlags(), qemuDir: await laterQemuDir() } : {};
    await using agent = await LiveAgent.prepare(options);
    await agent.run();
    const [client] = await tenantOf([agent]);
    const pool = ["spawn", "busybox:1", "--name", POOL, "--pool", "1", "--runtime", runtime, "--disk", "32m"];
    await agent.ok(...pool, "--mem", "192");
    const sandbox = await PausableSandbox.create(agent, client);
    const pid = await sandbox.run(BACKGROUND);

    await step(t, "a pause ends the open calls, and nothing can enter", async () => {
      const open = client.tryRun(sandbox.id, "touch /tmp/began; sleep 3600");
      await sandbox.run("until [ -e /tmp/began ]; do sleep 0.1; done");
      await sandbox.call("pause");
      assert.match((await open).text, /paused/);
      assert.match((await client.tryRun(sandbox.id, "true")).text, /paused/);
      assert.match((await agent.cli(["exec", sandbox.workload, "true"])).err, /paused/);
      assert.equal(await sandbox.status(), "paused");
      await Promise.all(Array.from({ length: 10 }, () => sandbox.resume()));
      await sandbox.run(`kill -0 ${pid}`);
    });

    await step(t, "it stays paused and unbilled through a killed agent and a new pool", async () => {
      await sandbox.call("pause");
      await agent.end("SIGKILL");
      await agent.run();
      const billed = await billedSeconds(agent);
      await agent.ok(...pool, "--mem", "200");
      await agent.end("SIGTERM");
      await agent.run();
      assert.equal(await sandbox.status(), "paused");
      assert.equal(await sandbox.processState(), runtime === "vm" ? "suspended" : "frozen");
      assert.equal(await billedSeconds(agent), billed);
      const resumedMs = performance.now();
      await sandbox.resume();
      await sandbox.run(`kill -0 ${pid}`);
      await sandbox.call("pause");
      assert(await billedSeconds(agent) - billed <= (performance.now() - resumedMs) / 1_000 + 1);
      await sandbox.resume();
    });

    await step(t, "after a power cut, it resumes with its files and without its processes", async () => {
      // An open file that is deleted keeps a microVM from being suspended, so it is frozen.
      await sandbox.run(`exec 9>/gone; rm /gone; ${BACKGROUND}; echo first >/kept`);
      await sandbox.call("pause");
      assert.equal(await sandbox.processState(), "frozen");
      await cutPower(agent);
      assert.equal(await sandbox.status(), "paused");
      await sandbox.resume();
      assert.equal(await sandbox.run("cat /kept; ! pidof sleep"), "first");
      await agent.ok("proof", "verify", sandbox.workload);
    });

    await step(t, "a power cut after a resume returns it to its pause", async () => {
      await sandbox.run("echo second >/kept");
      await sandbox.call("pause");
      await sandbox.resume();
      await cutPower(agent);
      assert.equal(await sandbox.status(), "paused");
      await sandbox.resume();
      assert.equal(await sandbox.run("cat /kept"), "second");
      await sandbox.call("pause");
      await client.delete(sandbox.id);
      assert.deepEqual(agent.shimPids(sandbox.workload), []);
    });

    await step(t, "a sandbox whose disk is lost does not resume empty", async () => {
      const lost = await PausableSandbox.create(agent, client);
      await lost.call("pause");
      await cutPower(agent, { losesDisks: true });
      for (const _attempt of [1, 2]) await assert.rejects(lost.resume(), /has lost its disk/);
      await client.delete(lost.id);
    });

    await step(t, "a drain names a sandbox that pauses at its deadline, and does not delete it", async () => {
      const automatic = await PausableSandbox.create(agent, client, { autoPause: true });
      const draining = agent.cli(["node", "drain", agent.name]);
      await until("the drain waits", async () => /time to live/.test((await agent.cli(["check"])).out));
      await automatic.call("timeout", { timeout: 1 });
      for (const { code, err } of [await draining, await agent.cli(["node", "drain", agent.name])]) {
        assert.equal(code, 1);
        assert.match(err, new RegExp(`${automatic.workload}.*it is a paused sandbox`));
      }
      assert.equal(await automatic.status(), "paused");
      await agent.ok("stop", POOL);
      await agent.ok("node", "drain", agent.name);
      await until(
        "no claim is left",
        () => [...Deno.readDirSync(`${agent.dataDir}/kept-claims`)].length === 0,
      );
      assert.deepEqual(agent.shimIds(), []);
    });
  });
}
