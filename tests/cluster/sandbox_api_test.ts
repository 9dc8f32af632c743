/** The helpers of these nodes run on the test's machine, so the commands use only a temporary directory. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { MAX_OPEN_CALLS } from "../../agent/api/call_limits.ts";
import { MAX_COLLECTED_BYTES } from "../../agent/api/http/command_outputs.ts";
import { MAX_GROUP_SIZE } from "../../agent/api/http/v1.ts";
import { MAX_FORWARDED_CALLS } from "../../agent/sandboxes/calls/cluster_sandboxes.ts";
import type { LocalResponse } from "../support/local_request.ts";
import { SandboxClient, workloadOf } from "../support/sandbox_client.ts";
import { until } from "../support/until.ts";
import { NO_IMAGES, startNodes, untilRecordsAgree } from "./nodes.ts";

const LOCAL = "the-token-in-the-data-dir";
const IMAGES = { ...NO_IMAGES, resolve: () => Promise.resolve(`sha256:${"1".repeat(64)}`) };

function assertError({ status, text }: LocalResponse, expected: RegExp): void {
  assert.match(`${status} ${JSON.parse(text).error}`, expected);
}

Deno.test("/v1 serves sandboxes through every node", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const { nodes, nodes: [n1, n2] } = stack.use(
    await startNodes(["n1", "n2"], () => ({ parts: { token: LOCAL, images: IMAGES } })),
  );
  const call = async (method: string, body: object) => {
    const { status, text } = await SandboxClient.at(n2.running.httpAddress, LOCAL)
      .request(`POST /hypercore.v1.${method}`, body);
    assert.equal(status, 200, text);
    await untilRecordsAgree(nodes);
    return JSON.parse(text);
  };
  const clientsOf = async (name: string, fields: object) => {
    const { token } = await call("TokenService/Create", { name, role: "operate", ...fields });
    return nodes.map(({ running }) => SandboxClient.at(running.httpAddress, token));
  };
  const createPool = (name: string) =>
    call("PoolService/Create", {
      size: 1,
      request: { name, imageRef: "web:1", memory: 16, milliCpus: 10, runtime: { name: "runc" } },
    });
  // All sandboxes run on n2, so `far` is served through another node.
  await call("ClusterAdminService/Cordon", { node: "n1", cordoned: true });
  const [far, near] = await clientsOf("acme", { scope: "acme-*" });
  const [stranger] = await clientsOf("bolt", { scope: "bolt-*", limits: { replicas: 3 } });
  await createPool("acme-default");
  await createPool("bolt-default");
  const isGone = (pid: string) => !existsSync(`/proc/${pid.trim()}`);

  for (const [name, client] of Object.entries({ far, near })) {
    await t.step(`${name}: a client runs commands, moves files, and deletes its sandbox`, async () => {
      const { id } = JSON.parse((await client.request("POST /v1/vms")).text);
      assert.match(id, /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/);
      const result = await client.run(id, "printf 'a\\0\\377'; echo b >&2; exit 3");
      assert.deepEqual(result, { stdout: "a\0\xff", stderr: "b\n", exitCode: 3 });
      for (const content of ["", "x".repeat(3 << 20)]) {
        await client.write(id, `${dir}/it's a+b&c`, content);
        assert(await client.read(id, `${dir}/it's a+b&c`) === content);
      }
      assert.deepEqual(await client.list(), [id]);
      await client.delete(id);
      assert.deepEqual(await client.list(), []);
      assertError(await client.tryRun(id, "true"), /^404 Cannot find sandbox/);
      assertError(await client.request(`DELETE /v1/vms/${id}`), /^404 /);
    });

    await t.step(`${name}: output arrives while a command runs, which ends with its connection`, async () => {
      const id = await client.create("default");
      const { port } = (client === far ? n1 : n2).running.httpAddress;
      const response = await fetch(`http://127.0.0.1:${port}/v1/vms/${id}/exec?stream=1`, {
        method: "POST",
        headers: { authorization: `Bearer ${client.token}` },
        body: JSON.stringify({ argv: ["sh", "-c", "echo $$; exec sleep 600"] }),
      });
      let pid = "";
      for await (const line of response.body?.pipeThrough(new TextDecoderStream()) ?? []) {
        pid = atob(JSON.parse(line).stdout);
        assert(!isGone(pid));
        break;
      }
      await until("the command has ended", () => isGone(pid));
      const lines = async (script: string) =>
        (await client.tryRun(id, script, "?stream=1")).text.trimEnd().split("\n").map((line) =>
          JSON.parse(line)
        );
      assert.deepEqual(await lines("echo a; echo b >&2; exit 4"), [
        { stdout: btoa("a\n") },
        { exit_code: 4, stderr: btoa("b\n") },
      ]);
      const long = await lines(`head -c ${2 * MAX_COLLECTED_BYTES} /dev/zero; yes >&2`);
      assert.match(long.pop().error, /more than \d+ bytes to stderr/);
      assertError(await client.tryRun(id, `echo $$ >${dir}/pid; exec yes`), /^413 .*bytes to stdout/);
      await until("the command has ended", () => isGone(Deno.readTextFileSync(`${dir}/pid`)));
      await client.delete(id);
    });
  }

  const id = await far.create("acme-default");

  await t.step("bad input gets an error that names the mistake, and claims nothing", async () => {
    const exec = `POST /v1/vms/${id}/exec`;
    const cases: [string, object | string | undefined, RegExp][] = [
      ["POST /v1/vms", { image: "x" }, /^400 .*unknown key "image"/],
      ["POST /v1/vms", "{", /^400 Cannot read the request body/],
      ["POST /v1/vms", { restore_pool: "none" }, /^404 Cannot find pool "none"/],
      ["POST /v1/vms", { ttl_seconds: 86_401 }, /^400 .*"ttl_seconds"/],
      ["POST /v1/groups", { count: 0 }, /^400 .*"count"/],
      ["POST /v1/groups", { count: MAX_GROUP_SIZE + 1 }, /^400 .*"count"/],
      ["DELETE /v1/vms", undefined, /^405 .*use POST or GET/],
      [`DELETE /v1/vms/${workloadOf(id)}`, undefined, /^400 .*must be the UUID/],
      [exec, { argv: [] }, /^400 .*"argv"/],
      [exec, { argv: ["a\0"] }, /^400 /],
      [exec, { argv: ["true"], user: "root" }, /^400 .*unknown key "user"/],
      [`${exec}?stream=yes`, { argv: ["true"] }, /^400 .*"stream"/],
      [exec, { argv: [`${dir}/none`] }, /^400 .*none/],
      [`${exec}?stream=1`, { argv: [`${dir}/none`] }, /^400 .*none/],
      [`GET /v1/vms/${id}/files?path=a`, undefined, /^400 .*"path"/],
      [`GET /v1/vms/${id}/files?path=${dir}/none`, undefined, /^404 .*none/],
      [`GET /v1/vms/${id}/files?path=${dir}`, undefined, /^400 .*regular/],
      [`PUT /v1/vms/${id}/files?path=${dir}/none/a`, "text", /^404 .*none/],
    ];
    for (const client of [far, near]) {
      for (const [line, body, expected] of cases) assertError(await client.request(line, body), expected);
    }
    assert.deepEqual(await far.list(), [id]);
  });

  await t.step(
    "only the scope's tokens with the role operate can use a sandbox, with its whole id",
    async () => {
      const [colleague] = await clientsOf("acme2", { scope: "acme-*" });
      const [reader] = await clientsOf("reader", { scope: "acme-*", role: "read" });
      assert.equal((await colleague.run(id, "true")).exitCode, 0);
      assertError(await reader.request("GET /v1/vms"), /^403 /);
      assert.deepEqual(await stranger.list(), []);
      assertError(await stranger.request("POST /v1/vms", { restore_pool: "acme-default" }), /^404 /);
      const guessed = id.slice(0, -1) + (id.endsWith("0") ? "1" : "0");
      for (const [client, target] of [[stranger, id], [far, guessed], [near, guessed]] as const) {
        assertError(await client.tryRun(target, "true"), /^404 Cannot find sandbox/);
        assertError(
          await client.request(`GET /v1/vms/${target}/files?path=${dir}/pid`),
          /^404 Cannot find sandbox/,
        );
        assertError(
          await client.request(`PUT /v1/vms/${target}/files?path=${dir}/pid`, "a"),
          /^404 Cannot find sandbox/,
        );
        assertError(await client.request(`DELETE /v1/vms/${target}`), /^404 /);
      }
      assert(!(await near.request("GET /list")).text.includes(id.slice(-12)));
    },
  );

  await t.step(
    "a group that exceeds a limit leaves no sandbox, and one within it waits for members",
    async () => {
      assertError(await stranger.request("POST /v1/groups", { count: 4 }), /^429 /);
      assert.deepEqual(await stranger.list(), []);
      const ids = await stranger.createGroup("default", 3);
      assert.deepEqual(await stranger.list(), ids.toSorted());
    },
  );

  await t.step("a download whose sandbox is deleted does not look complete", async () => {
    Deno.writeTextFileSync(`${dir}/pid`, "");
    Deno.truncateSync(`${dir}/pid`, 1 << 30);
    for (const { running } of nodes) {
      const id = await far.create("default");
      const url = `http://127.0.0.1:${running.httpAddress.port}/v1/vms/${id}/files?path=${dir}/pid`;
      const response = await fetch(url, { headers: { authorization: `Bearer ${far.token}` } });
      assert.equal(response.status, 200);
      await far.delete(id);
      await assert.rejects(response.bytes());
    }
  });

  await t.step("only an administrator claims from a pool with host privileges", async () => {
    const { records } = n1.running.pools;
    const [pool] = records.list();
    await records.put({ ...pool, name: "acme-root", request: { ...pool.request, privileged: true } });
    assertError(await far.request("POST /v1/vms", { restore_pool: "root" }), /^403 .*the role admin/);
  });

  await t.step(
    "steps have a limit of their own besides a token's open calls, and end with a suspension",
    async () => {
      const share = Math.ceil(0.8 * MAX_FORWARDED_CALLS);
      assert(share > MAX_OPEN_CALLS);
      // An upload whose body has not arrived is an open step without a process.
      const ids = await near.createGroup("default", 4);
      await using sockets = new AsyncDisposableStack();
      for (let at = 0; at < share; at++) {
        const socket = sockets.use(await Deno.connect({ port: n1.running.httpAddress.port }));
        const head = `PUT /v1/vms/${ids[at % 4]}/files?path=${dir}/held HTTP/1.1\r\nHost: localhost\r\n`;
        await socket.write(
          new TextEncoder().encode(`${head}Authorization: Bearer ${near.token}\r\nContent-Length: 1\r\n\r\n`),
        );
      }
      await until("all uploads have begun", () => [...Deno.readDirSync(dir)].length >= share + 2);
      assertError(await far.tryRun(id, "true"), /^429 .*calls through this node/);
      assert.equal((await far.list()).length, 5);
      assert.equal((await near.run(id, "true")).exitCode, 0);
      await sockets.disposeAsync();
      await until("the uploads have ended", async () => (await far.tryRun(id, "true")).status === 200);
      const running = far.tryRun(id, `echo $$ >${dir}/suspended; exec sleep 600`);
      await until("the command runs", () => existsSync(`${dir}/suspended`));
      await call("TokenService/Update", { name: "acme", isSuspended: true });
      assert.notEqual((await running).status, 200);
      assertError(await far.request("POST /v1/vms"), /^403 .*suspended/);
    },
  );

  await t.step("the audit log names pools, but neither sandboxes nor their secrets", async () => {
    const { entries } = await call("AuditService/Read", {});
    const texts = entries.filter(({ who }: { who: string }) => who === "acme")
      .map(({ node, call, object = "", result }: Record<string, string>) =>
        `${node} ${call} ${object} ${result}`
      );
    for (
      const expected of [
        "n1 /v1/vms create acme-default ok",
        "n1 /v1/vms/{id} delete acme-default ok",
        "n1 /v1/vms/{id}/exec exec acme-default ok",
        "n1 /v1/vms/{id}/files put acme-default ok",
        "n2 SandboxService/Claim acme-default ok",
        "n2 SandboxService/Step  ok",
      ]
    ) assert(texts.includes(expected), `${expected} in ${texts.join("\n")}`);
    assert.doesNotMatch(texts.join(), /[0-9a-f]{12}/);
  });
});
