import assert from "node:assert/strict";
import { readDataFormat } from "../../../agent/node/data_format.ts";
import { busyboxImage } from "../../support/images.ts";
import { ApiByCurl, IMAGE, REGISTRY, serveImages, startWithImage } from "../support/api_by_curl.ts";
import { outlastAgent } from "../support/agent_absence.ts";
import { killAndWait } from "../support/processes.ts";
import { until } from "../../support/until.ts";
import { IMAGE as SHARED_IMAGE, sharedAgent } from "../support/shared_agent.ts";
import { invocation } from "../support/deno_args.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";

const PLATFORM = new URL("../../../examples/platform/main.ts", import.meta.url).pathname;

Deno.test("a workload keeps serving while agent and containerd are killed", async () => {
  const agent = await sharedAgent();
  const api = new ApiByCurl(agent);
  await using _registry = await serveImages(agent, { "test/web:1": busyboxImage({ text: "pulled\n" }) });
  const image_ref = `${REGISTRY}/test/web:1`;
  const id = await api.spawn({ image_ref, name: "web", env: ["SECRET=hidden"] });
  await until("the page comes", async () => await agent.page(id) === "pulled\n");
  assert.equal(await agent.page("web"), "pulled\n");
  // The server may accept connections before its log line is written.
  const logs = async () => (await api.call("Logs", { id })).logs;
  await until("its line is in the log", async () => await logs() === "serving on port 8080\n");
  assert.match(await agent.ok("image", "list"), /127\.0\.0\.1:5000\/test\/web:1/);

  const second = await agent.runToEnd();
  assert.equal(second.code, 1);
  assert.match(second.err, new RegExp(`already running \\(pid ${agent.pid}\\)`));
  assert.equal(await agent.page(id), "pulled\n");
  assert(await agent.isReady());

  await agent.end("SIGKILL");
  await agent.run();
  assert.equal(await agent.page(id), "pulled\n");
  assert.equal((await api.workloads())[0].generation, "1", "it was adopted, not restarted");

  await killAndWait(agent.containerdPid);
  await until("containerd is back", () => agent.isReady());
  assert.equal(await agent.page(id), "pulled\n");
  assert.equal(await logs(), "serving on port 8080\n");

  await api.call("Stop", { id: "web", grace_ms: 500 });
  assert.deepEqual(await api.workloads(), []);
  assert.deepEqual(await agent.host.guestNetns(), []);
});

Deno.test("uploads, WebSockets and names outlast a killed agent and an upgrade", async () => {
  await outlastAgent(await sharedAgent(), { awayMs: 0 });
});

Deno.test("a container that exits shows its exit code and restarts with its id and URL", async () => {
  const agent = await sharedAgent();
  const api = new ApiByCurl(agent);
  const brief = "echo hello > /tmp/index.html; httpd -p 8080 -h /tmp; sleep 1; exit 3";
  const id = await api.spawn({ args: ["sh", "-c", brief] });
  let seen: Record<string, unknown> = {};
  await until("it backs off", async () => {
    [seen = {}] = await api.workloads();
    return seen.status === "backing-off";
  });
  assert.equal(seen.exit_code ?? seen.exitCode, 3, JSON.stringify(seen));
  await until("it has restarted", async () => Number((await api.workloads())[0]?.restarts ?? 0) >= 1);
  await until("the page comes again", async () => await agent.page(id) === "hello\n");
});

Deno.test("root in a workload is the node's only on request", async (t) => {
  await using agent = await startWithImage();
  const api = new ApiByCurl(agent);
  const userOf = async (id: string) => {
    const { pid } = JSON.parse(await agent.ok("inspect", id, "--json"));
    return Number(/^Uid:\s+(\d+)/m.exec(await Deno.readTextFile(`/proc/${pid}/status`))![1]);
  };
  const [own, host] = [await api.spawn(), await api.spawn({ userns: "host" })];
  assert(await userOf(own) >= 524_288);
  assert.equal(await userOf(host), 0);

  const files = `${agent.dir}/files`;
  await Deno.mkdir(files);
  await Deno.chmod(agent.dir, 0o755);
  for (const user of [0, 1000]) {
    await Deno.writeTextFile(`${files}/${user}`, `of ${user}\n`, { mode: 0o600 });
    await Deno.chown(`${files}/${user}`, user, user);
  }
  /** Runs a script as root of a workload that has left its container, but not its user namespace. */
  const breakOut = async (id: string) => {
    const { pid } = JSON.parse(await agent.ok("inspect", id, "--json"));
    const [inside, outside] = [pid, "self"].map((pid) => Deno.readLinkSync(`/proc/${pid}/ns/user`));
    const enter = ["nsenter", `--user=/proc/${pid}/ns/user`, "--setuid=0", "--setgid=0"];
    const script = `id -u; cat ${files}/*; kill -0 ${agent.pid} && echo signals; echo changed >${files}/0`;
    const args = [...inside === outside ? [] : enter, "sh", "-c", script];
    return (await agent.host.runCommand({ program: "env", args, timeoutMs: 30_000 })).stdout;
  };
  assert.equal(await breakOut(own), "0\n");
  assert.equal(await Deno.readTextFile(`${files}/0`), "of 0\n");
  assert.equal(await breakOut(host), "0\nof 0\nof 1000\nsignals\n");
  assert.equal(await Deno.readTextFile(`${files}/0`), "changed\n");

  assert.match(await agent.ok("node", "info"), /^userns +on$/m);
  await until("the data format is 5", async () => await readDataFormat(agent.dataDir) === "5");

  await t.step("the agent prints only its log and shuts down gracefully on SIGTERM", async () => {
    await api.call("List", {});
    // A client that disconnects during the response.
    await agent.curl("-m", "0.05", `http://127.0.0.1:8001/list`);
    assert.equal(await agent.end("SIGTERM"), 0);
    for (const line of (await Deno.readTextFile(agent.logFile)).trim().split("\n")) {
      assert(["debug", "info"].includes(JSON.parse(line).level), line);
    }
  });
  agent.flags = [...agent.flags, "--userns", "host"];
  await agent.run();
  assert(await userOf(own) >= 524_288, "running workloads do not change");
  assert.equal(await userOf(await api.spawn()), 0);
  assert.match(await agent.ok("node", "info"), /^userns +OFF, .*: turned off by --userns host$/m);
});

Deno.test("a completed job keeps its log and is not restarted by the next agent", async () => {
  const agent = await sharedAgent();
  const api = new ApiByCurl(agent);
  const exec = (script: string) => agent.ok("exec", "job", "sh", "-c", script);
  const script = "echo begun; while [ ! -e /tmp/go ]; do sleep 0.1; done; echo done";
  const id = await api.spawn({ args: ["sh", "-c", script], name: "job", shm_size_bytes: 33_554_432 });
  const following = agent.ok("logs", "-f", "job");
  following.catch(() => {}); // awaited below, unless the test fails before
  assert.match(await exec("grep /dev/shm /proc/mounts"), /size=32768k/);
  await agent.touch(id, "/tmp/go");
  assert.equal(await following, "begun\ndone\n");
  const [{ status, restarts = 0, exitCode = 0 }] = await api.workloads();
  assert.deepEqual([status, restarts, exitCode], ["completed", 0, 0]);
  assert.match(await agent.ok("list"), /completed \(0\)/);
  assert.deepEqual(await agent.host.guestNetns(), []);
  await assert.rejects(exec("true"), /it has completed, exit code 0/);
  await agent.end("SIGKILL");
  await agent.run();
  assert.equal((await api.workloads())[0].status, "completed");
  assert.equal(await agent.ok("logs", "-f", id), "begun\ndone\n");
  await api.call("Stop", { id });
  assert.deepEqual(await api.workloads(), []);
});

Deno.test("invalid input gets one clear error and changes nothing", async () => {
  const agent = await sharedAgent();
  const api = new ApiByCurl(agent);
  const image_ref = IMAGE;
  const table: [string, unknown, string, RegExp][] = [
    ["Spawn", {}, "invalid_argument", /image_ref/],
    ["Spawn", { image_ref, ports: { 0: 80 } }, "invalid_argument", /host port/],
    ["Spawn", `{"image_ref":"${image_ref}","ports":{"80":1,"80":2}}`, "invalid_argument", /listed twice/],
    ["Spawn", { image_ref, ports: { 8001: 80 } }, "invalid_argument", /agent itself/],
    ["Spawn", { image_ref, memory: 4_294_967_295 }, "invalid_argument", /memory/],
    ["Spawn", { image_ref, cores: 4000 }, "resource_exhausted", /vCPUs/],
    ["Spawn", { image_ref, env: ["novalue"] }, "invalid_argument", /KEY=value/],
    ["Spawn", { image_ref, nonsense: 1 }, "invalid_argument", /nonsense/],
    ["Spawn", { image_ref: `${REGISTRY}/test/absent:1` }, "unavailable", /127\.0\.0\.1:5000/],
    ["Logs", { id: "../../etc/shadow" }, "invalid_argument", /etc\/shadow/],
    ["Stop", { id: "0123456789ab" }, "not_found", /0123456789ab/],
  ];
  for (const [method, body, code, message] of table) {
    const answer = await api.call(method, body);
    assert.equal(answer.code, code, JSON.stringify([body, answer]));
    assert.match(String(answer.message), message);
  }
  await using _registry = await serveImages(agent, {});
  const absent = await api.call("Spawn", { image_ref: `${REGISTRY}/test/absent:1` });
  assert.deepEqual([absent.code, /test\/absent:1/.test(String(absent.message))], ["not_found", true]);
  assert.deepEqual(await api.workloads(), []);
  assert.deepEqual(await agent.host.guestNetns(), []);
});

Deno.test("examples/platform deploys for a tenant, bills it and deletes it", async () => {
  const agent = await sharedAgent();
  const [program, args] = invocation(["proof"]);
  const executable = `${agent.dir}/hypercore`;
  const script = `#!/bin/sh\nshift\nexec ${commandLine`${[program, ...args]}`} "$@"\n`;
  await Deno.writeTextFile(executable, script, { mode: 0o755 });
  const { code, stdout, stderr } = await agent.host.spawn(Deno.execPath(), ["run", "-A", PLATFORM], {
    cwd: agent.dir,
    env: {
      HYPERCORE: executable,
      HYPERCORE_TOKEN: agent.token,
      IMAGE: SHARED_IMAGE,
      PORT: "8080",
      NO_PROXY: "*",
    },
    stdout: "piped",
    stderr: "piped",
  }).output();
  const out = new TextDecoder().decode(stdout);
  assert.equal(code, 0, out + new TextDecoder().decode(stderr));
  assert.match(out, /^Deployed: .*shop\.demo\w+\.example/m);
  assert.match(out, /^Log of demo\w+-shop\/web\.1: serving on port 8080$/m);
  assert.match(out, /^Bill for demo\w+-shop: [\d.]*[1-9][\d.]* CPU seconds, .* is VALID\)$/m);
  assert.match(out, /^Deleted: .*-shop_data/m);
  for (const kind of ["token", "secret", "volume"]) assert.doesNotMatch(await agent.ok(kind, "list"), /demo/);
});
