import assert from "node:assert/strict";
import { POLL_INTERVAL_VARIABLE } from "../../../runtime/deno/socket_polling.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { IMAGE } from "../support/api_by_curl.ts";
import { LiveAgent } from "../support/live_agent.ts";
import { isListening } from "../support/processes.ts";

const CLI_AS_NOBODY = new URL("./cli_as_nobody.ts", import.meta.url).pathname;
const CONFIG = new URL("../../../deno.json", import.meta.url).pathname;
const KEY = new Uint8Array(32).fill(7).toBase64();

/** Runs a program on the agent's host as root. Returns its output without errors. */
async function asRoot({ host }: LiveAgent, program: string, ...args: string[]): Promise<string> {
  return (await host.runCommand({ program, args, timeoutMs: 30_000 })).stdout;
}

/** Runs a program on the agent's host as a user without any privileges. Returns its output without errors. */
function asNobody(agent: LiveAgent, ...command: string[]): Promise<string> {
  return asRoot(agent, "setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups", ...command);
}

/** Runs `hypercore list` as a user without any privileges. */
function listAsNobody(agent: LiveAgent, env: Record<string, string> = {}) {
  const args = ["run", "-A", "--no-check", "--config", CONFIG, CLI_AS_NOBODY, "list"];
  const variables = Object.entries(agent.cliEnv({ XDG_CONFIG_HOME: agent.dir, ...env }));
  const words = [...variables.map((entry) => entry.join("=")), Deno.execPath(), ...args];
  return agent.host.runCommand({ program: "env", args: words, timeoutMs: 30_000 });
}

Deno.test("the keys and data of an agent stay with root", async (t) => {
  await using agent = await LiveAgent.start({ umask: "022", wrapper: ["env", `HYPERCORE_ENCRYPT=${KEY}`] });
  await agent.load(busyboxImage(), IMAGE);
  await agent.cli(["secret", "set", "key"], { stdin: "hunter2" });
  const id = await agent.spawn(IMAGE, "--volume", "data:/data", "--secret", "key", "--ulimit", "core=4096");
  await agent.ok("exec", id, "sh", "-c", "echo x >/data/x");
  await Deno.chmod(agent.dir, 0o755);

  await t.step("a local user sees health and metrics, and none of the agent's data", async () => {
    assert.equal(
      await asNobody(agent, "find", agent.dir, "-maxdepth", "1", "-name", "data"),
      `${agent.dataDir}\n`,
    );
    // The scripts that start runtimes contain only their flags.
    const runtimes = ["-path", `${agent.dataDir}/runtimes`, "-prune", "-o"];
    const readable = [...runtimes, "-type", "f", "-readable", "-print"];
    const ofRoot = (await asRoot(agent, "find", agent.dataDir, ...readable)).split("\n");
    for (const file of ["token", "identity.key", "gossip.keyring", "audit.jsonl", "x"]) {
      const path = ofRoot.find((path) => path.endsWith(`/${file}`));
      assert(path !== undefined, file);
      assert.notEqual(await asRoot(agent, "cat", path), "", file);
      // Also by its name, which `find` does not see in a directory that it cannot list.
      assert.equal(await asNobody(agent, "cat", path), "", file);
    }
    assert.equal(await asNobody(agent, "find", agent.dataDir, ...readable), "");
    assert.match(await asNobody(agent, "curl", "-s", "http://127.0.0.1:8001/healthz"), /ok|healthy/);
    assert.match(await asNobody(agent, "curl", "-s", "http://127.0.0.1:8001/metrics"), /^hypercore_/m);
    assert.match(await asNobody(agent, "curl", "-s", "http://127.0.0.1:8001/list"), /token/);
  });

  await t.step("a local user runs commands only with a token of its own", async () => {
    const token = (await agent.ok("token", "create", "ann", "--role", "read")).trim();
    const own = await listAsNobody(agent, { HYPERCORE_TOKEN: token });
    assert.match(own.stdout, new RegExp(id), own.stderr);
    const none = await listAsNobody(agent);
    assert.deepEqual([none.code, none.stdout], [1, ""]);
    assert.match(none.stderr, /requires a valid token/);
  });

  await t.step("containerd and workloads keep their core files, and do not get the agent's key", () => {
    const read = (pid: number | string | undefined, file: string) =>
      Deno.readTextFileSync(`/proc/${pid}/${file}`);
    const limitOf = (pid: number | string) =>
      /^Max core file size +(\w+ +\w+)/m.exec(read(pid, "limits"))![1];
    const [workload] = agent.workloadPids(id);
    assert.equal(limitOf(agent.containerdPid), limitOf("self"));
    assert.match(limitOf(workload), /^4096 +4096$/);
    assert.equal(read(workload, "coredump_filter"), read("self", "coredump_filter"));
    assert(read(agent.pid, "environ").includes(KEY));
    assert(!read(agent.containerdPid, "environ").includes(KEY));
  });

  await t.step("the agent cannot dump core", async () => {
    // The files in /proc/PID belong to the group of a process if it can dump core, and otherwise to that of root.
    const inGroup = ["--regid", "4242", "--keep-groups"];
    assert.equal(
      await asRoot(agent, "setpriv", ...inGroup, "stat", "-c", "%g", "/proc/self/status"),
      "4242\n",
    );
    await agent.end("SIGTERM");
    // Without this variable of the launcher, the agent executes itself again.
    agent.wrapper = ["setpriv", ...inGroup, "env", "-u", POLL_INTERVAL_VARIABLE];
    agent.flags = ["--encrypt", KEY];
    await agent.run();
    assert.match(Deno.readTextFileSync(`/proc/${agent.pid}/status`), /^Gid:\t4242\t4242\t/m);
    assert.equal(Deno.statSync(`/proc/${agent.pid}/status`).gid, 0);
  });

  await t.step("an agent that has executed itself again hides its key", () => {
    const [environment, line] = ["environ", "cmdline"].map((file) =>
      Deno.readTextFileSync(`/proc/${agent.pid}/${file}`).split("\0")
    );
    assert.ok(environment.includes(`${POLL_INTERVAL_VARIABLE}=1`));
    assert.equal(line[line.indexOf("--encrypt") + 1], "*".repeat(KEY.length));
  });

  await t.step("a program on the port of a stopped agent does not get its token", async () => {
    await agent.ok("list");
    await agent.end("SIGKILL");
    const server = `Deno.serve({ port: 8000, onListen() {} }, ({ headers }) =>
      new Response(null, { headers: { "grpc-status": "13", "grpc-message": "it got " + headers.get("authorization") } }))`;
    const other = agent.host.spawn(Deno.execPath(), ["eval", "--no-config", server], { stdin: "null" });
    await until("it listens", () => isListening(other.pid, 8000));
    assert.match((await agent.cli(["list", "--token", "given"])).err, /it got Bearer given/);
    assert.match((await agent.cli(["list"])).err, /it got null/);
  });

  await t.step("another user's program on loopback gets no token at all", async () => {
    const server =
      `process.setuid(65534); Deno.serve({ hostname: "127.0.0.1", port: 8002 }, () => new Response())`;
    const other = agent.host.spawn(Deno.execPath(), ["eval", "--no-config", server], { stdin: "null" });
    await until("it listens", () => isListening(other.pid, 8002));
    const { err } = await agent.cli(["list", "--api", "localhost:8002", "--token", "given"]);
    assert.match(err, /Cannot send a token to 127.0.0.1:8002: .* user 65534/);
  });
});
