import assert from "node:assert/strict";
import type { Inventory } from "../../e2e/support/inventory.ts";
import type { LiveAgent, Outcome } from "../../e2e/support/live_agent.ts";
import { commandLine, killAndWait } from "../../e2e/support/processes.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { Load } from "../../e2e/support/load.ts";
import { IMAGE, sharedAgent } from "../../e2e/support/shared_agent.ts";

/** Polling interval, milliseconds; short compared to the steps of a spawn. */
const LOOK_MS = 1;

type Victim = "agent" | "containerd" | "shim" | "container";

/** Checks for the resources that a spawn creates, in the order of their creation. */
const ARTEFACTS = {
  record: (_agent: LiveAgent, id?: string) => id !== undefined,
  netns: (_agent: LiveAgent, id?: string) => id !== undefined && exists(`/run/netns/hc-${id}`),
  address: (agent: LiveAgent) =>
    entries(`${agent.dataDir}/network/ipam/hypercore`).some((name) =>
      /^\d+\./.test(name) && !isPrepared(agent, name)
    ),
  log: (agent: LiveAgent) => entries(`${agent.dataDir}/logs`).length > 0,
  spec: (agent: LiveAgent) => entries(`${agent.dataDir}/containers`).length > 0,
  bundle: (agent: LiveAgent, id?: string) => id !== undefined && bundles(agent).includes(id),
  shim: (agent: LiveAgent, id?: string) => id !== undefined && agent.shimPids(id).length > 0,
  cgroup: (agent: LiveAgent, id?: string) =>
    [`/sys/fs/cgroup/pids`, "/sys/fs/cgroup"].some((root) => exists(`${root}/${agent.namespace}/${id}`)),
  process: (agent: LiveAgent) => initPid(agent) !== undefined,
} as const;
type Artefact = keyof typeof ARTEFACTS;

Deno.test("kill -9 of any part during a spawn leaks nothing", async (t) => {
  const agent = await sharedAgent();
  const before = await agent.inventory();
  // tests/long/runtimes/engine_faults_test.ts kills both at each step of the engine.
  const rounds: [Victim, Artefact][] = [
    ["agent", "record"],
    ["agent", "address"],
    ["agent", "shim"],
    ["agent", "process"],
    ["containerd", "netns"],
    ["containerd", "log"],
    ["containerd", "spec"],
    ["containerd", "bundle"],
    ["containerd", "cgroup"],
    ["shim", "shim"],
    ["shim", "process"],
    ["container", "process"],
  ];
  for (const [victim, artefact] of rounds) {
    await t.step(`${victim}, once there is its ${artefact}`, async () => {
      const spawning = agent.cli([
        "spawn",
        "--image-ref",
        IMAGE,
        "--mem",
        "64",
        "--ports",
        "8080:8080",
        "--json",
      ]);
      await appears(agent, { artefact, spawning });
      await kill(agent, victim);
      const { code, out } = await spawning;
      if (victim === "agent") await agent.run();
      await settles(agent, before);
      const workloads = await agent.list();
      if (code === 0) {
        // A workload whose spawn was acknowledged must survive the crash.
        const { id } = JSON.parse(out);
        assert.deepEqual(workloads.map((workload) => workload.id), [id]);
        await until("its page comes", async () => (await agent.page(id)).startsWith("Hello"));
      }
      for (const { id } of workloads) await agent.ok("stop", String(id), "--grace", "0");
      assert.deepEqual(await agent.inventory(), before);
    });
  }
});

Deno.test("kill -9 of any part during a stop leaves nothing", async (t) => {
  const agent = await sharedAgent();
  const before = await agent.inventory();
  const rounds = [
    ["agent", "begun"],
    ["agent", "cgroup"],
    ["agent", "address"],
    ["containerd", "process"],
    ["containerd", "netns"],
    ["containerd", "spec"],
    ["shim", "begun"],
    ["container", "begun"],
  ] as const;
  for (const [victim, artefact] of rounds) {
    await t.step(
      `${victim}, once ${artefact === "begun" ? "it has begun" : `its ${artefact} is gone`}`,
      async () => {
        const id = await agent.spawn("--image-ref", IMAGE, "--mem", "64", "--ports", "8080:8080");
        const stopping = agent.cli(["stop", id, "--grace", "300ms"]);
        if (artefact === "begun") {
          await until("it is stopping", async () => {
            const [workload] = await agent.list();
            return workload === undefined || workload.status === "stopping";
          });
        } else await disappears(agent, { artefact, id });
        await kill(agent, victim);
        await stopping;
        if (victim === "agent") await agent.run();
        // The agent completes a stop that had begun before the crash; otherwise the stop is repeated.
        await until("it is gone", async () => {
          const workloads = await agent.list();
          if (workloads.length > 0 && workloads[0].status !== "stopping") {
            await agent.cli(["stop", id, "--grace", "0"]);
          }
          return workloads.length === 0;
        });
        await settles(agent, before);
      },
    );
  }
});

Deno.test("a containerd crash fails no request and loses no log line", async () => {
  const agent = await sharedAgent();
  const counter = "httpd -p 8080 -h /www; i=0; while :; do i=$((i+1)); echo line $i; sleep 0.02; done";
  const id = await agent.spawn(
    ...["--image-ref", IMAGE, "--mem", "64", "--ports", "8080:8080", "--", "/bin/sh", "-c", counter],
  );
  await until("the page comes", async () => (await agent.page(id)).startsWith("Hello"));
  await using load = new Load([agent.host], `${id}.example.com`);
  await load.until(10);
  await killAndWait(agent.containerdPid);
  await until("containerd is back", () => agent.isReady());
  const follower = agent.spawnCli(["logs", "-f", id], { stderr: "null" });
  let followed = "";
  const following = (async () => {
    for await (const text of follower.stdout.pipeThrough(new TextDecoderStream())) followed += text;
  })();
  await until("the log is followed", () => followed !== "");
  await killAndWait(agent.containerdPid);
  await until("containerd is back", () => agent.isReady());
  const seen = (await agent.ok("logs", id, "--tail", "1")).trim();
  await until("the log goes on", async () => (await agent.ok("logs", id, "--tail", "1")).trim() !== seen);
  await until(
    "its follower has more of it",
    () => followed.includes(`${seen}\n`) && !followed.endsWith(`${seen}\n`),
  );
  follower.kill("SIGINT");
  await load.until(10);
  assert.deepEqual((await load.end()).failures, []);
  const [{ generation, restarts }] = await agent.list();
  assert.deepEqual({ generation, restarts }, { generation: 1, restarts: 0 });
  assertGapless(await agent.ok("logs", id));
  await following;
  assertGapless(followed);
});

Deno.test("a killed agent loses no workload, route or log line", async () => {
  const agent = await sharedAgent();
  const counter = "httpd -p 8080 -h /www; i=0; while :; do i=$((i+1)); echo line $i; sleep 0.02; done";
  const web = ["--image-ref", IMAGE, "--mem", "64", "--ports", "8080:8080", "--", "/bin/sh", "-c", counter];
  const [kept, ended] = [await agent.spawn(...web), await agent.spawn(...web)];
  // A non-empty response could also be an error page of the proxy.
  for (const id of [kept, ended]) {
    await until("both serve", async () => (await agent.page(id)).startsWith("Hello"));
  }
  const pid = JSON.parse(await agent.ok("inspect", ended, "--json")).pid;
  await agent.end("SIGKILL");
  await killAndWait(agent.containerdPid);
  await killAndWait(pid);
  await agent.run();
  assert.match(await agent.page(kept), /^Hello/);
  await until(
    "the other one has restarted under its id",
    async () => (await agent.page(ended)).startsWith("Hello"),
  );
  const states = new Map((await agent.list()).map((workload) => [workload.id, workload]));
  assert.deepEqual([states.get(kept)!.restarts, states.get(kept)!.generation], [0, 1]);
  // Later versions forget a task that has ended without them, which looks like a reboot: docs/development/releases.md.
  await using containerd = agent.containerd();
  const restarts = /^v?1\.6\./.test((await containerd.version.version({})).version) ? 1 : 0;
  assert.deepEqual([states.get(ended)!.restarts, states.get(ended)!.generation], [restarts, 2]);
  assertGapless(await agent.ok("logs", kept));
});

/** Asserts that the log consists of `line 1`, `line 2`, … */
function assertGapless(log: string): void {
  const lines = log.split("\n").slice(0, -1);
  assert.ok(lines.length > 10);
  lines.forEach((line, index) => assert.equal(line, `line ${index + 1}`));
}

/** Kills the agent, its containerd, or the shim or container of the only workload with SIGKILL. */
async function kill(agent: LiveAgent, victim: Victim): Promise<void> {
  switch (victim) {
    case "agent":
      await agent.end("SIGKILL");
      return;
    case "containerd":
      return await killAndWait(agent.containerdPid);
    case "shim": {
      const [pid] = agent.shimPids(workloadId(agent) ?? "");
      return pid === undefined ? undefined : await killAndWait(pid);
    }
    case "container": {
      const pid = initPid(agent);
      return pid === undefined ? undefined : await killAndWait(pid);
    }
  }
}

/** Waits until the only workload runs or is removed, without leftovers. */
async function settles(agent: LiveAgent, before: Inventory): Promise<void> {
  let now: Inventory | undefined;
  try {
    await until("it is settled", async () => {
      if (!await agent.isReady()) return false;
      now = await agent.inventory();
      const workloads = await agent.list();
      if (workloads.some(({ status }) => status !== "running")) return false;
      if (workloads.length === 0) return JSON.stringify(now) === JSON.stringify(before);
      return now.containers.length === workloads.length && now.netns.length === workloads.length &&
        now.leases.length === 0;
    });
  } catch (error) {
    assert.deepEqual(now, before);
    throw error;
  }
}

async function appears(
  agent: LiveAgent,
  what: { artefact: Artefact; spawning: Promise<Outcome> },
): Promise<void> {
  const { artefact, spawning } = what;
  const endMs = performance.now() + DEADLINE_MS;
  let outcome: Outcome | undefined;
  void spawning.then((ended) => outcome = ended);
  while (!ARTEFACTS[artefact](agent, workloadId(agent))) {
    if (outcome !== undefined) throw new Error(`${artefact} never appeared: ${JSON.stringify(outcome)}`);
    if (performance.now() > endMs) throw new Error(`${artefact} never appeared`);
    await new Promise((resolve) => setTimeout(resolve, LOOK_MS));
  }
}

async function disappears(
  agent: LiveAgent,
  what: { artefact: Exclude<Artefact, "record">; id: string },
): Promise<void> {
  const { artefact, id } = what;
  const endMs = performance.now() + DEADLINE_MS;
  while (ARTEFACTS[artefact](agent, id)) {
    if (performance.now() > endMs) throw new Error(`${artefact} never went`);
    await new Promise((resolve) => setTimeout(resolve, LOOK_MS));
  }
}

/** Reports whether an address belongs to a network that no container has taken yet. */
function isPrepared({ dataDir }: LiveAgent, address: string): boolean {
  try {
    const [owner] = Deno.readTextFileSync(`${dataDir}/network/ipam/hypercore/${address}`).split(/\r?\n/);
    return exists(`${dataDir}/network/records/${owner}.json`) && owner.startsWith("ready--");
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return true; // it is free again
    throw error;
  }
}

/** Returns the id of the only workload, from the name of the first file that a spawn creates. */
function workloadId(agent: LiveAgent): string | undefined {
  const [file] = entries(`${agent.dataDir}/network/records`)
    .filter((name) => name.endsWith(".json") && !name.startsWith("ready--"));
  return file?.replace(/\.json$/, "");
}

function bundles(agent: LiveAgent): string[] {
  return entries(`${agent.stateDir}/containerd/io.containerd.runtime.v2.task/${agent.namespace}`);
}

/**
 * Returns the pid of the only running container's process 1; a killed containerd may have left other bundles.
 */
function initPid(agent: LiveAgent): number | undefined {
  const dir = `${agent.stateDir}/containerd/io.containerd.runtime.v2.task/${agent.namespace}`;
  return bundles(agent).map((id) => Number(readIfThere(`${dir}/${id}/init.pid`)))
    // Until the container starts, the pid belongs to a process of the runtime.
    .find((pid) => pid > 1 && commandLine(pid).some((word) => word.includes("/bin/start")));
}

function readIfThere(path: string): string {
  try {
    return Deno.readTextFileSync(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return "";
    throw error;
  }
}

function entries(dir: string): string[] {
  try {
    return [...Deno.readDirSync(dir)].map(({ name }) => name);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return [];
    throw error;
  }
}

function exists(path: string): boolean {
  try {
    Deno.lstatSync(path);
    return true;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return false;
    throw error;
  }
}
