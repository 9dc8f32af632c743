import assert from "node:assert/strict";
import { containerdVersions } from "../../support/containerd_versions.ts";
import { busyboxImage } from "../../support/images.ts";
import { HTTP_PORT, LiveAgent } from "../../e2e/support/live_agent.ts";
import { killAndWait } from "../../e2e/support/processes.ts";
import { type Residue, residueOf } from "../../e2e/support/residue.ts";
import { until } from "../../support/until.ts";

const IMAGE = "test/web:1";
const WEB = ["--image-ref", IMAGE, "--mem", "64", "--ports", "8080:8080"];

const versions = await containerdVersions();

Deno.test("workloads survive crashes and upgrades of each containerd, and leave nothing", async () => {
  await using agent = await LiveAgent.start({ containerdDir: versions[0].binDir });
  await agent.load(busyboxImage(), IMAGE);
  const before = await remains(agent, []);
  const ids: string[] = [];
  for (const { binDir } of versions) {
    if (binDir !== agent.containerdDir) {
      await agent.end("SIGTERM");
      agent.containerdDir = binDir;
      await agent.run();
    }
    assert.equal(await versionInUse(agent), await versionIn(binDir));
    const others = await remains(agent, []);
    const brief = await agent.spawn(...WEB);
    await killAndWait(agent.containerdPid);
    await until("containerd is back", () => agent.isReady());
    for (const id of [brief, ...ids]) await works(agent, id);
    await agent.ok("stop", brief);
    await assertRemains(agent, [brief], others);
    if (binDir !== versions.at(-1)!.binDir) ids.push(await agent.spawn(...WEB));
  }
  for (const id of ids) await agent.ok("stop", id);
  await assertRemains(agent, ids, before);
});

/** Asserts that the stopped workloads `ids` leave nothing. Waits, because containerd collects garbage asynchronously. */
async function assertRemains(agent: LiveAgent, ids: readonly string[], expected: Residue): Promise<void> {
  let actual: Residue = {};
  await until("everything is as before", async () => {
    actual = await remains(agent, ids);
    return JSON.stringify(actual) === JSON.stringify(expected);
  }).catch(() => {});
  assert.deepEqual(actual, expected);
}

/** Asserts that the workload was not restarted, and that its page, log and exec work. */
async function works(agent: LiveAgent, id: string): Promise<void> {
  await until("the page comes", async () => (await agent.page(id)).startsWith("Hello"));
  const { states } = await api(agent, "/list");
  const workload = states[0].workloads.find((workload: { id: string }) => workload.id === id);
  assert.deepEqual([workload?.status, workload?.generation], ["running", 1]);
  // The server may accept connections before its log line is written.
  await until("its line is in the log", async () => {
    return await api(agent, `/logs?id=${id}`) === "serving on port 8080\n";
  });
  const piped = await agent.cli(["exec", "-i", id, "sh", "-c", "cat; exit 7"], { stdin: "through" });
  assert.deepEqual(piped, { code: 7, out: "through", err: "" });
}

/** Returns a response of the HTTP API, which is faster than starting the CLI each time. */
// deno-lint-ignore no-explicit-any
async function api(agent: LiveAgent, path: string): Promise<any> {
  const headers = { authorization: `Bearer ${agent.token}` };
  return JSON.parse((await agent.request({ port: HTTP_PORT, path, headers })).text).response;
}

/** Returns the agent's resources except the numbers of open files, which vary. */
async function remains(agent: LiveAgent, ids: readonly string[]): Promise<Residue> {
  const { agentFds: _, containerdFds: __, ...rest } = await residueOf(agent, ids);
  return rest;
}

async function versionInUse(agent: LiveAgent): Promise<string> {
  return JSON.parse(await agent.ok("node", "info", "--json")).containerd.version;
}

async function versionIn(binDir?: string): Promise<string> {
  const program = binDir === undefined ? "containerd" : `${binDir}/containerd`;
  const { stdout } = await new Deno.Command(program, { args: ["--version"] }).output();
  return new TextDecoder().decode(stdout).split(" ")[2];
}
