import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { until } from "../../../tests/support/until.ts";
import { writeCertificate } from "../testing/certificate.ts";
import { RawConnection } from "../testing/support.ts";
import { ProxyChild, stopProxies } from "./child.ts";
import { ProxyClient, type ProxyClientOptions } from "./client.ts";

const HOST = "127.0.0.1";

Deno.test({ name: "the proxy's process", sanitizeOps: false, sanitizeResources: false }, async (t) => {
  await using stack = new AsyncDisposableStack();
  const stateDir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  stack.defer(() => stopProxies(stateDir, 0));
  const site = stack.use(
    Deno.serve(
      { hostname: HOST, port: 0, onListen() {} },
      async (request) => new Response(`hi${await request.text()}`),
    ),
  );
  const upstream = { kind: "tcp", hostname: HOST, port: site.addr.port } as const, hostPort = freePort();
  const groups = (...ids: string[]) =>
    new Map(ids.map((id) => [id, { routes: [{ id, aliases: [], hostPort, upstream }] }]));
  const pids = async () => (await ProxyChild.all(stateDir)).flatMap(({ pid }) => pid ?? []);
  const status = async (host: string, path = "/") => {
    using connection = await RawConnection.open(hostPort);
    await connection.send(`GET ${path} HTTP/1.1\r\nHost: ${host}\r\nConnection: close\r\n\r\n`);
    return Number((await connection.rest()).split(" ")[1]);
  };
  let accessLog = "", ports: readonly number[] = [];
  let fixed = { bindHosts: [HOST], workers: 1, accessLog: { hasQueries: false }, limits: { handOverMs: 50 } };
  const open = async (options: Partial<ProxyClientOptions> = {}) => {
    const client = new ProxyClient({
      stateDir,
      fixed,
      onAccess: (lines) => accessLog += lines,
      onPorts: (open) => ports = open,
      hangMs: 2_000,
      log: silentLog,
      ...options,
    });
    await client.open().catch(async (error) => {
      await client[Symbol.asyncDispose]();
      throw error;
    });
    return client;
  };
  let proxy = await open();
  stack.defer(() => proxy[Symbol.asyncDispose]());
  const commit = () => proxy.commit(() => Promise.resolve());
  await commit();
  const first = await pids();

  await t.step("serves routes, and reports ports, counters and errors", async () => {
    assert.deepEqual(await proxy.update(groups("kept", "old")), []);
    await commit();
    assert.equal(await status("kept"), 200);
    assert.deepEqual(ports, [hostPort]);
    assert.equal((await proxy.stats()).requests["2xx"], 1);
    assert.deepEqual((await proxy.requests()).map(({ id, count }) => [id, count]), [["kept", 1]]);
    await assert.rejects(proxy.reserve(site.addr.port), /taken by another program/);
  });

  await t.step("outlives its agent, and keeps its routes until the next one knows all", async () => {
    proxy.freeze();
    await proxy.update(new Map([["old", { routes: [] }]]));
    await proxy[Symbol.asyncDispose]();
    assert.equal(await status("old", "/meanwhile"), 200);
    proxy = await open();
    await proxy.update(groups("new"), { isInternal: true });
    assert.deepEqual([await status("kept"), await status("old"), await status("new")], [200, 200, 404]);
    await proxy.update(groups("kept"));
    await commit();
    assert.deepEqual([await status("kept"), await status("old"), await status("new")], [200, 404, 200]);
    assert.deepEqual(await pids(), first);
    await until("the access log has the request", () => accessLog.includes("/meanwhile"));
  });

  await t.step("outlives its agent also if it stalls while that one stops", async () => {
    Deno.kill(first[0], "SIGSTOP");
    await proxy[Symbol.asyncDispose]();
    assert.deepEqual(await pids(), first);
    Deno.kill(first[0], "SIGCONT");
    assert.equal(await status("kept"), 200);
    proxy = await open();
    await proxy.update(groups("kept"));
    await commit();
    assert.deepEqual(await pids(), first);
  });

  for (const [signal, fault] of [["SIGKILL", "crashes"], ["SIGSTOP", "hangs"]] as const) {
    await t.step(`is replaced if it ${fault}, and no change is lost`, async () => {
      const [pid] = await pids();
      Deno.kill(pid, signal);
      assert.deepEqual(await proxy.update(groups(fault)), []);
      assert.deepEqual([await status("kept"), await status(fault)], [200, 200]);
      assert.deepEqual((await pids()).map((each) => each === pid), [false]);
    });
  }

  await t.step("says why it cannot be replaced, and serves on if no successor can start", async () => {
    const path = stack.adopt(Deno.env.get("PATH")!, (path) => Deno.env.set("PATH", path));
    await Deno.writeTextFile(`${stateDir}/unshare`, "#!/bin/sh\necho unshare: no >&2\n", { mode: 0o755 });
    Deno.env.set("PATH", `${stateDir}:${path}`);
    await proxy[Symbol.asyncDispose]();
    await assert.rejects(open({ fixed: { ...fixed, workers: 3 } }), /unshare: no; its sandbox needs/);
    assert.equal(await status("kept"), 200);
    proxy = await open();
    await proxy.update(groups("kept"));
    await commit();
    Deno.kill((await pids())[0], "SIGKILL");
    assert.match(await until("it fails", () => proxy.failure), /^Cannot start the proxy/);
    assert.equal(proxy.unattendedMs, 0);
    Deno.env.set("PATH", path);
    await until("it has recovered", () => proxy.failure === undefined);
    assert.equal(await status("kept"), 200);
  });

  await t.step("serves until one with other options takes over, and then finishes its requests", async () => {
    const [old] = await pids();
    const outage = { id: "late", aliases: [], hostPort, reason: "restarts", isSwitching: true };
    await proxy.update(new Map([["late", { routes: [], outages: [outage] }]]));
    const waiting = status("late");
    const woken = stack.use(
      Deno.serve({ hostname: "127.0.0.2", port: 0, onListen() {} }, () => new Response()),
    );
    await proxy.apply([{ id: "woken", aliases: [], hostPort, upstream: { ...woken.addr, kind: "tcp" } }]);
    await proxy.sleeping.hold(woken.addr.hostname, () => {});
    const held = status("woken");
    using upload = await RawConnection.open(hostPort);
    await upload.send("PUT / HTTP/1.1\r\nHost: kept\r\nContent-Length: 2\r\n\r\n1");
    await proxy[Symbol.asyncDispose]();
    // An agent that fails during its start leaves the old process as it was.
    await (await open({ fixed: { bindHosts: [HOST], workers: 2 } }))[Symbol.asyncDispose]();
    fixed = { ...fixed, workers: 2 };
    proxy = await open();
    await proxy.reserve(hostPort);
    await proxy.update(groups("kept", "next"));
    assert.deepEqual([await status("kept"), await status("next")], [200, 404]);
    await proxy.sleeping.hold(HOST, () => proxy.sleeping.release(HOST));
    assert.equal(await status("kept"), 200, "the old process wakes a workload");
    await commit();
    assert.deepEqual([await status("kept"), await status("next")], [200, 200]);
    assert.equal(await held, 200, "it releases a workload whose wake the last agent has not reported");
    await proxy.update(groups("late"));
    assert.equal(await waiting, 200);
    await proxy[Symbol.asyncDispose]();
    proxy = await open();
    assert.equal((await proxy.sleeping.use(HOST)).inUse, 1, "the upload keeps its workload awake");
    await upload.send("2");
    assert.match(await upload.rest(), /^HTTP\/1\.1 200 [^]*hi12$/);
    upload[Symbol.dispose]();
    await until("the old process is gone", async () => (await ProxyChild.all(stateDir)).length === 1);
    assert.notDeepEqual(await pids(), [old]);
  });

  await t.step("asks the next agent to wake a workload that the last one has not woken", async () => {
    const wanted = Promise.withResolvers<void>();
    await proxy.sleeping.hold(HOST, wanted.resolve);
    const answer = status("kept");
    await wanted.promise;
    await proxy[Symbol.asyncDispose]();
    proxy = await open({ tls: await writeCertificate(stateDir, "kept") });
    await proxy.sleeping.hold(HOST, () => proxy.sleeping.release(HOST));
    assert.equal(await answer, 200);
  });

  await t.step("serves HTTP/2 with a certificate that only root can read", async () => {
    const port = freePort();
    await proxy.apply([{ id: "kept", aliases: [], hostPort: port, upstream }]);
    await commit();
    const args = [
      "-sk",
      "--noproxy",
      "*",
      "-w",
      " %{http_version}",
      "-H",
      "Host: kept",
      `https://${HOST}:${port}`,
    ];
    const { stdout } = await new Deno.Command("curl", { args }).output();
    assert.equal(new TextDecoder().decode(stdout), "hi 2");
  });

  await t.step("ends with its agent if it has nothing to serve", async () => {
    await proxy.apply([]);
    await proxy[Symbol.asyncDispose]();
    assert.deepEqual(await ProxyChild.all(stateDir), []);
  });
});
