import assert from "node:assert/strict";
import { MAX_OUTPUT_BYTES } from "../../../agent/calls/exec_sync.ts";
import { MAX_FILE_BYTES } from "../../../runtime/contract/file_access.ts";
import { serve } from "../../../runtime/network/testing.ts";
import { BOOT_TIMEOUT_MS, vmFlags } from "../../support/guest_kernel.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { until } from "../../support/until.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";

const DEFINE_API =
  'api() { curl -sS -H "Authorization: Bearer $HYPERCORE_TOKEN" "http://127.0.0.1:8001$@"; }';
const EXEC_SYNC = "/hypercore.v1.WorkloadService/ExecSync";
/** A machine of the LAN that is no node. */
const NEIGHBOR = TestLan.address(2);

/** A client on a node that has only curl, a token, and the shell function `api`. */
class CurlClient {
  constructor(readonly node: LiveAgent, readonly token: string) {}

  /** Runs a script, which must succeed, and returns its output. */
  async shell(script: string, ...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await this.node.host.runCommand({
      program: "bash",
      args: ["-ec", `cd ${this.node.dir}; ${DEFINE_API}\n${script}`, "bash", ...args],
      env: { HYPERCORE_TOKEN: this.token },
      timeoutMs: BOOT_TIMEOUT_MS,
    });
    assert.equal(code, 0, `${script} ${args.join(" ")}\n${stdout}${stderr}`);
    return stdout;
  }

  /** Returns the status and the body of a call, with a space between them. */
  request(...args: string[]): Promise<string> {
    return this.shell(`body=$(mktemp -p .); api "$@" -o $body -w '%{http_code} '; cat $body`, ...args);
  }

  async json(path: string, body: unknown) {
    const answer = await this.request(path, "--json", JSON.stringify(body));
    assert.match(answer, /^200 /);
    return JSON.parse(answer.slice("200 ".length));
  }

  run(id: string, script: string, fields = {}) {
    return this.json(EXEC_SYNC, { id, args: ["sh", "-c", script], ...fields });
  }

  spawn(name: string, fields: object) {
    return this.json("/spawn", {
      name,
      image_ref: "busybox:1",
      args: ["sleep", "inf"],
      memory: 32,
      stop_grace_ms: 0,
      ...fields,
    });
  }
}

Deno.test("curl and a token with a scope run untrusted code through any node", async (t) => {
  const flags = await vmFlags();
  await using cluster = await LiveCluster.start(2, { spareHosts: 1, flagsOf: (i) => i === 1 ? flags : [] });
  const [n1, n2] = cluster.agents;
  await using _neighbor = await serve(cluster.lan.hosts[2].netnsPath);
  await n2.load(busyboxImage(), "busybox:1");
  const token = await n1.ok(
    "token",
    "create",
    "runner",
    "--role",
    "operate",
    "--scope",
    "box-*",
    "--image",
    "busybox",
    "--no-contained",
  );
  const [client, beside] = [n1, n2].map((node) => new CurlClient(node, token.trim()));
  await until("n2 knows the token", async () => (await beside.request("/list")).startsWith("200"));

  await step(t, "it creates a VM, uploads a script, runs it, and downloads the result", async () => {
    const vm = { runtime: { name: "vm" }, memory: 128, network_mode: "internet-only", ttl_seconds: 600 };
    assert.equal((await client.spawn("box-1", vm)).response.node, "n2");
    assert(
      (await client.json("/hypercore.v1.WorkloadService/Extend", { id: "box-1", ttl_seconds: 1_800 }))
        .expiresAtMs,
    );
    await client.shell("echo 'sort >/tmp/result; echo sorted on $(uname -r)' >job.sh");
    assert.equal(await client.request("/files?id=box-1&path=/tmp/job.sh", "-T", "job.sh"), "204 ");
    const { stdout, ...rest } = await client.run("box-1", "sh /tmp/job.sh", { stdin: "pear\napple\n" });
    assert.match(stdout, /^sorted on \S+-cloud-/);
    assert.deepEqual(rest, { status: "exited", exitCode: 0, stderr: "" });
    assert.equal(await client.request("/files?id=box-1&path=/tmp/result"), "200 apple\npear\n");
  });

  await step(t, "the LAN is closed, which another workload reaches", async () => {
    await client.spawn("box-2", { node: "n2" });
    assert.equal((await client.run("box-2", `wget -qO- http://${NEIGHBOR}:8080`)).exitCode, 0);
    assert.match((await client.run("box-1", `wget -qO- http://${NEIGHBOR}:8080`)).stderr, /can't connect/);
  });

  // The VM is called through the other node, and the container through its own.
  for (const [id, caller] of [["box-1", client], ["box-2", beside]] as const) {
    const file = (path: string) => `/files?id=${id}&path=${path}`;
    const processes = async () => (await caller.run(id, "ps")).stdout as string;

    await t.step(`${id}: commands end at their limits, and when their client leaves`, async () => {
      const forever = "trap '' TERM HUP PIPE; sleep 7777 & while :; do sleep 7777; done";
      assert.equal((await caller.run(id, forever, { timeout_ms: 1_000 })).status, "timeout");
      const { status, stdout } = await caller.run(id, "sleep 7777 & yes");
      assert.deepEqual([status, stdout.length], ["output-limit", MAX_OUTPUT_BYTES]);
      const body = JSON.stringify({ id, args: ["sh", "-c", "sleep 8888 & wait"], timeout_ms: 3_600_000 });
      await using leaving = caller.node.host.spawn("curl", [
        ...["-s", "-H", `Authorization: Bearer ${caller.token}`, "--json", body],
        `http://127.0.0.1:8001${EXEC_SYNC}`,
      ]);
      await until("it runs", async () => (await processes()).includes("8888"));
      leaving.kill("SIGKILL");
      await until("all have ended", async () => !/7777|8888|yes/.test(await processes()));
    });

    await t.step(`${id}: a huge or broken upload changes nothing`, async () => {
      await caller.shell(`head -c 3000000 /dev/urandom >bytes; truncate -s ${MAX_FILE_BYTES + 1} huge`);
      assert.equal(await caller.request(file("/root/data"), "-T", "bytes"), "204 ");
      assert.match(await caller.request(file("/root/data"), "-T", "huge"), /^413 .*at most/);
      assert.match(await caller.request(file("/root/data"), "-T", "-"), /^411 /);
      assert.match(await caller.request(file("/sys/data"), "-T", "bytes"), /^409 .*Read-only/);
      await using leaving = caller.node.host.spawn("curl", [
        ...[
          "-s",
          "-H",
          `Authorization: Bearer ${caller.token}`,
          "-X",
          "PUT",
          "-H",
          "Content-Length: 9",
          "-d",
          "half",
        ],
        `http://127.0.0.1:8001${file("/root/data")}`,
      ]);
      const names = async () => (await caller.run(id, "ls -A /root")).stdout;
      await until("it has begun", async () => await names() !== "data\n");
      leaving.kill("SIGKILL");
      await until("nothing is left of it", async () => await names() === "data\n");
      await caller.shell(`api "$1" | cmp - bytes`, file("/root/data"));
    });

    await t.step(`${id}: a file that is shorter than its size is not filled with zeros`, async () => {
      assert.match(await caller.request(file("/sys/class/net/lo/mtu")), /^409 .*shrank while being read/);
    });

    await t.step(`${id}: no path leads outside`, async () => {
      await caller.run(id, `ln -s ../../../../../..${n2.dataDir} /tmp/out`);
      assert.match(await caller.request(file(`/../..${n2.dataDir}/token`)), /^400 /);
      assert.match(await caller.request(file("/tmp/out/token")), /^404 /);
      assert.match(await caller.request(file("/tmp/out/token"), "-T", "bytes"), /^404 /);
    });
  }

  await t.step("with crun, too, a command ends with its children", async () => {
    await beside.spawn("box-crun", { node: "n2", runtime: { name: "crun" } });
    await beside.run("box-crun", "sleep 7777 & wait", { timeout_ms: 500 });
    await until("all have ended", async () => !(await beside.run("box-crun", "ps")).stdout.includes("7777"));
  });

  await t.step("a file that does not fit leaves nothing", async () => {
    await client.shell("truncate -s 65M large");
    assert.match(
      await client.request("/files?id=box-2&path=/dev/shm/large", "-T", "large"),
      /^507 .*No space left/,
    );
    assert.equal((await client.run("box-2", "ls -A /dev/shm")).stdout, "");
  });

  await t.step("a stream names the call to use, and a command that cannot start says why", async () => {
    const call = (method: string) => client.request(`/hypercore.v1.${method}`, "--json", "{}");
    assert.match(await call("WorkloadService/Exec"), /^415 .*use POST \S+\/ExecSync/);
    assert.match(await call("FileService/Write"), /^415 .*use PUT \/files/);
    const missing = JSON.stringify({ id: "box-2", args: ["nothing"] });
    assert.match(await client.request(EXEC_SYNC, "--json", missing), /^400 .*executable file not found/);
  });

  await t.step("both nodes have the calls in their audit logs", async () => {
    const [first, second] = await Promise.all(
      [n1, n2].map(({ dataDir }) => Deno.readTextFile(`${dataDir}/audit.jsonl`)),
    );
    assert.match(first, /"runner".*"\/files","object":"put \w+ \/tmp\/job.sh","result":"ok"/);
    assert.match(first, /"runner".*"\/files","object":"get \w+ \/tmp\/out\/token","result":"404"/);
    assert.match(second, /"runner".*"SingleFileService\/Get","object":"\w+ \/tmp\/result"/);
    for (const log of [first, second]) assert.match(log, /"runner".*"WorkloadService\/ExecSync"/);
  });

  await t.step("a file wakes a sleeping workload", async () => {
    await client.spawn("box-3", {
      node: "n2",
      sleep_after_ms: 1_000,
      ports: { 80: 8080 },
    });
    await until("it sleeps", async () => (await client.request("/list")).includes('"sleeping"'));
    assert.equal(await client.request("/files?id=box-3&path=/tmp/a", "-T", "job.sh"), "204 ");
  });

  await t.step("a VM is gone after its time", async () => {
    await client.json("/cluster.services.api.ClusterService/Stop", { id: "box-1", grace_ms: 0 });
    await client.spawn("box-4", { runtime: { name: "vm" }, ttl_seconds: 1 });
    await until("no VM is listed", async () => !(await client.request("/list")).includes('"name":"vm"'));
    await until("no VM has files", () => [...Deno.readDirSync(`${n2.stateDir}/vms`)].length === 0);
    assert.match(await client.request("/files?id=box-4&path=/etc/passwd"), /^404 /);
  });
});
