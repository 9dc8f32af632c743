/** The helpers of these nodes run on the test's machine, so the commands use only a temporary directory. */

import assert from "node:assert/strict";
import { CommandExitError, FilesystemEventType, Sandbox, Template } from "e2b";
import { SandboxClient } from "../support/sandbox_client.ts";
import { until } from "../support/until.ts";
import { NO_IMAGES, startNodes, untilRecordsAgree } from "./nodes.ts";

const LOCAL = "the-token-in-the-data-dir";
const IMAGES = { ...NO_IMAGES, resolve: () => Promise.resolve(`sha256:${"1".repeat(64)}`) };

async function statusOf(url: string, init?: RequestInit): Promise<number> {
  const response = await fetch(url, init);
  await response.body?.cancel();
  return response.status;
}

Deno.test({
  name: "E2B's SDK uses sandboxes through a node that does not hold them",
  // The SDK keeps its connections open, and has no call that closes them.
  sanitizeResources: false,
  sanitizeOps: false,
}, async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  await Deno.chmod(dir, 0o777);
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
  const url = `http://127.0.0.1:${n1.running.httpAddress.port}`;
  const optionsOf = async (name: string, scope: string, role = "operate") => {
    const { token } = await call("TokenService/Create", { name, role, scope });
    return { apiKey: token, apiUrl: url, sandboxUrl: url, retries: 0 };
  };
  await call("ClusterAdminService/Cordon", { node: "n1", cordoned: true });
  const [acme, bolt] = [await optionsOf("acme", "acme-*"), await optionsOf("bolt", "bolt-*")];
  for (const name of ["acme-base", "bolt-base"]) {
    const request = { name, imageRef: "web:1", memory: 16, milliCpus: 10, runtime: { name: "runc" } };
    await call("PoolService/Create", { size: 1, request });
  }
  const metadata = { "job name": "a&b=c 100% ü" };
  // The SDK starts login shells, which must not run the profile of this machine's user.
  const envs = { HOME: "/nonexistent", OWN: "it's $1" };
  const sandbox = await Sandbox.create({ ...acme, metadata, envs });
  const { sandboxId, commands, files, pty } = sandbox;
  const idsOf = async (options: Parameters<typeof Sandbox.list>[0]) =>
    (await Sandbox.list(options).nextItems()).map((each) => each.sandboxId);

  await t.step("commands have the claim's variables, input, signals and exit codes", async () => {
    assert.equal((await commands.run('printf %s "$OWN$MORE"', { envs: { MORE: "!" } })).stdout, "it's $1!");
    await assert.rejects(commands.run("exit 3"), (error: CommandExitError) => error.exitCode === 3);
    const started = await commands.run("cat", { background: true, stdin: true });
    await started.disconnect();
    assert.deepEqual((await commands.list()).map(({ pid }) => pid), [started.pid]);
    const again = await commands.connect(started.pid);
    await commands.sendStdin(started.pid, "hello");
    await commands.closeStdin(started.pid);
    assert.equal((await again.wait()).stdout, "hello");
    const sleeper = await commands.run("sleep 600", { background: true });
    assert.equal(await sleeper.kill(), true);
    await assert.rejects(sleeper.wait(), CommandExitError);
    assert.equal(await commands.kill(sleeper.pid), false);
  });

  await t.step("a terminal has the size that its client gives it", async () => {
    let screen = "";
    const onData = (data: Uint8Array) => void (screen += new TextDecoder().decode(data));
    const terminal = await pty.create({ cols: 80, rows: 24, onData, envs: { HISTFILE: "/dev/null" } });
    await pty.resize(terminal.pid, { cols: 123, rows: 45 });
    await pty.sendInput(terminal.pid, new TextEncoder().encode("stty size; exit\n"));
    await terminal.wait();
    assert.match(screen, /45 123/);
  });

  await t.step("files are written, watched, listed, moved and removed", async () => {
    const events: string[] = [];
    const watch = await files.watchDir(dir, ({ type, name }) => void events.push(`${type} ${name}`));
    const large = "0123456789".repeat(300_000);
    await files.write([{ path: `${dir}/a/it's a+b&c`, data: large }, { path: `${dir}/empty`, data: "" }]);
    await until("the watcher has the file", () => events.includes(`${FilesystemEventType.CREATE} empty`));
    await watch.stop();
    await files.rename(`${dir}/a/it's a+b&c`, `${dir}/a/moved`);
    assert(await files.read(`${dir}/a/moved`) === large);
    const entries = await files.list(dir, { depth: 2 });
    assert.deepEqual(entries.map(({ name, type }) => `${type} ${name}`), [
      "dir a",
      "file moved",
      "file empty",
    ]);
    await files.remove(`${dir}/a`);
    assert.equal(await files.exists(`${dir}/a`), false);
    await assert.rejects(files.read(`${dir}/a/moved`), { name: "FileNotFoundError" });
  });

  await t.step("the list has filters and pages, and the timeout moves in both directions", async () => {
    const second = await Sandbox.create("acme-base", acme);
    assert.deepEqual(await idsOf({ ...acme, query: { metadata } }), [sandboxId]);
    const pages = Sandbox.list({ ...acme, limit: 1 });
    const listed = [...await pages.nextItems(), ...await pages.nextItems()];
    assert.deepEqual(
      [listed.map((each) => each.sandboxId), pages.hasNext],
      [[second.sandboxId, sandboxId], false],
    );
    const { endAt } = await sandbox.getInfo();
    await sandbox.connect({ timeoutMs: 1_000 });
    assert.deepEqual((await sandbox.getInfo()).endAt, endAt);
    await sandbox.setTimeout(3_600_000);
    assert((await sandbox.getInfo()).endAt > endAt);
    await second.setTimeout(1);
    await until("the sandbox has expired", async () => !await second.isRunning());
    assert.equal(await second.kill(), false);
    await assert.rejects(second.commands.run("true"), { name: "SandboxNotRunningError" });
  });

  await t.step("a paused sandbox serves no call until it is resumed, by a client or by a call", async () => {
    assert.deepEqual([await sandbox.pause(), await sandbox.pause()], [true, false]);
    assert.deepEqual(await idsOf({ ...acme, query: { state: ["paused"] } }), [sandboxId]);
    assert.equal((await sandbox.getInfo()).endAt.getUTCFullYear(), 9999);
    await assert.rejects(commands.run("true"), /it is paused/);
    assert.deepEqual(await sandbox.getMetrics(), []);
    await sandbox.connect();
    assert.equal((await sandbox.getMetrics())[0].memTotal, (await sandbox.getInfo()).memoryMB << 20);
    const lifecycle = { onTimeout: "pause", autoResume: true } as const;
    const lazy = await Sandbox.create({ ...acme, lifecycle, envs });
    await lazy.setTimeout(1);
    await until("the sandbox is paused", async () => (await lazy.getInfo()).state === "paused");
    assert.equal((await lazy.commands.run("echo back")).stdout, "back\n");
    assert.equal(await lazy.kill(), true);
  });

  await t.step(
    "another tenant neither sees nor enters the sandbox, and a reader gets no key to it",
    async () => {
      const own = await Sandbox.create(bolt);
      assert.deepEqual(await idsOf(bolt), [own.sandboxId]);
      await assert.rejects(
        Sandbox.create("acme-base", bolt),
        /no pool with this name; it can use bolt-base$/,
      );
      for (const use of ["connect", "getInfo", "pause", "getMetrics"] as const) {
        await assert.rejects(Reflect.apply(Sandbox[use], Sandbox, [sandboxId, bolt]), {
          name: "SandboxNotFoundError",
        });
      }
      assert.equal(await Sandbox.kill(sandboxId, bolt), false);
      for (
        const token of [Reflect.get(own, "envdAccessToken"), bolt.apiKey, acme.apiKey, "acme:", "local:"]
      ) {
        const headers = { "e2b-sandbox-id": sandboxId, "x-access-token": token };
        assert.equal(await statusOf(`${url}/health`, { headers }), 401);
      }
      await assert.rejects(
        Sandbox.connect(sandboxId, await optionsOf("reader", "acme-*", "read")),
        /"operate"/,
      );
    },
  );

  await t.step("a wrong port or key gets an error with the variable to change", async () => {
    const apiUrl = `http://127.0.0.1:${n1.running.apiAddress.port}`;
    await assert.rejects(Sandbox.create({ ...acme, apiUrl }), /set E2B_API_URL .* HTTP port/);
    for (const apiKey of ["e2b_0123456789abcdef", "two words"]) {
      await assert.rejects(
        Sandbox.create({ ...acme, apiKey }),
        /E2B_API_KEY must be .*hypercore token create/,
      );
    }
  });

  await t.step("what Hypercore lacks is named", async () => {
    await assert.rejects(sandbox.createSnapshot(), /Hypercore lacks snapshots/);
    await assert.rejects(Template.exists("base", acme), /Hypercore lacks builds of templates/);
    await assert.rejects(sandbox.pause({ keepMemory: false }), /"memory", because Hypercore lacks/);
    await assert.rejects(Sandbox.create({ ...acme, cpuCount: 2 }), /"cpuCount", because Hypercore lacks/);
    const network = { maskRequestHost: "example.com" };
    await assert.rejects(Sandbox.create({ ...acme, network }), /"network.maskRequestHost", because/);
    await assert.rejects(Sandbox.create({ ...acme, envs: { "a=b": "" } }), /variable "a=b"/);
    await assert.rejects(Sandbox.create({ ...acme, timeoutMs: 86_401_000 }), /at most 86400 seconds/);
    assert.deepEqual(await idsOf(acme), [sandboxId]);
    assert.match(sandbox.getHost(3000), /\.invalid$/);
  });

  await t.step(
    "a signed URL opens one file in one direction, and ends with the token that has signed it",
    async () => {
      const guest = await Sandbox.connect(sandboxId, await optionsOf("guest", "acme-*"));
      const [upload, download] = [
        await guest.uploadUrl(`${dir}/signed`),
        await sandbox.downloadUrl(`${dir}/signed`),
      ];
      const body = new FormData();
      body.append("file", new Blob(["<script>"]), "other");
      assert.equal(await statusOf(upload, { method: "POST", body }), 200);
      const response = await fetch(download, { headers: { "sec-fetch-site": "cross-site" } });
      assert.match(response.headers.get("content-disposition") ?? "", /^attachment/);
      assert.equal(await response.text(), "<script>");
      assert.equal(await statusOf(download, { method: "POST", body }), 401);
      assert.equal(await statusOf(download.replace("signed", "empty")), 401);
      assert.equal(
        await statusOf(await sandbox.downloadUrl(`${dir}/signed`, { useSignatureExpiration: -1 })),
        401,
      );

      const running = await commands.run("sleep 600", { background: true });
      await call("TokenService/Remove", { name: "acme" });
      await assert.rejects(running.wait());
      await assert.rejects(commands.run("true"), { name: "AuthenticationError" });
      assert.equal(await statusOf(download), 401);
      assert.equal(await guest.commands.kill(running.pid), true);
      const valid = await guest.downloadUrl(`${dir}/signed`);
      const urls = [...Array.from({ length: 50 }, () => download), valid];
      assert.deepEqual(
        await Promise.all(urls.map((each) => statusOf(each))),
        urls.map((each) => each === valid ? 200 : 401),
      );
      assert.equal(await guest.kill(), true);
    },
  );

  await t.step(
    "a node that is away fails the list only for the tenants that have paused sandboxes there",
    async () => {
      const [running] = await idsOf(bolt), paused = await Sandbox.create(bolt);
      await paused.pause();
      const idle = await optionsOf("idle", "acme-*");
      await Sandbox.create(idle);
      await call("ClusterAdminService/Cordon", { node: "n1", cordoned: false });
      const { core } = n1.running.cluster;
      await until("n1 knows n2's sandboxes", () => {
        const claimed = core.list().map(({ workload }) => workload).filter(({ claimedAtMs }) =>
          claimedAtMs > 0n
        );
        return claimed.map(({ status }) => status).sort().join() === "paused,running,running";
      });
      await n2[Symbol.asyncDispose]();
      await until("n2 is away", () => core.nodes().some(({ life }) => life !== "live"));
      await assert.rejects(idsOf(bolt), /node "n2" may have some of them/);
      await assert.rejects(paused.connect(), /is paused, and returns with that node/);
      await assert.rejects(Sandbox.getInfo(running, bolt), /when that node is back, or create a new one/);
      const created = await Sandbox.create(idle);
      assert.deepEqual(await idsOf(idle), [created.sandboxId]);
    },
  );
});
