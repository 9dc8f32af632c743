import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { Code, ConnectError } from "@connectrpc/connect";
import { toConnectError } from "../../agent/rpc/errors.ts";
import { cannot, RuntimeError } from "../../runtime/lib/errors.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { type FakeApi, serveFakeApi } from "../testing/fake_api.ts";
import { against } from "../testing/against.ts";
import { runCli } from "../testing/run_cli.ts";

Deno.test("the token comes from the flag, the environment or the data directory", async () => {
  const fake: FakeApi = { token: "s3cret", cluster: { list: () => ({ states: [] }) } };
  assert.equal((await against(fake, ["list", "--token", "s3cret"])).code, 0);
  assert.equal((await against(fake, ["list"], { env: { HYPERCORE_TOKEN: "s3cret" } })).code, 0);
  assert.equal(
    (await against(fake, ["list"], { files: { "/var/lib/hypercore/token": "s3cret\n" } })).code,
    0,
  );
  assert.equal(
    (await against(fake, ["list", "--data-dir", "/d"], { files: { "/d/token": "s3cret" } })).code,
    0,
  );
  const without = await against(fake, ["list"]);
  assert.equal(without.code, 1);
  assert.match(
    without.err,
    /^hypercore: Cannot list workloads: .* requires a valid token; pass --token, set HYPERCORE_TOKEN/,
  );
  const removed = await against(fake, ["list"], { env: { HYPERCORE_TOKEN: "removed" } });
  assert.match(removed.err, /rejects the one in --token or HYPERCORE_TOKEN; if it has expired/);
});

Deno.test("an empty HYPERCORE_TOKEN is named as the cause, unless there is another token", async () => {
  const fake: FakeApi = { token: "s3cret", cluster: { list: () => ({ states: [] }) } };
  for (const value of ["", " \n"]) {
    const { code, err } = await against(fake, ["list"], { env: { HYPERCORE_TOKEN: value } });
    assert.equal(code, 2);
    assert.match(err, /^hypercore: HYPERCORE_TOKEN is set, but empty; in CI, check that the secret exists/);
  }
  const env = { HYPERCORE_TOKEN: "" };
  assert.equal((await against(fake, ["list", "--token", "s3cret"], { env })).code, 0);
  const files = { "/var/lib/hypercore/token": "s3cret" };
  assert.equal((await against(fake, ["list"], { env, files })).code, 0);
});

Deno.test("an unreachable agent gives one error line that says what to do", async () => {
  const result = await runCli(["list", "--api", "127.0.0.1:1"]);
  assert.equal(result.code, 1);
  assert.match(
    result.err,
    /^hypercore: Cannot list workloads: no agent answers at 127\.0\.0\.1:1; start one with .*\n$/,
  );
});

Deno.test("a local agent whose certificate cannot be read is reported to need TLS", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const alert = (async () => {
    using connection = await listener.accept();
    const buffer = new Uint8Array(1_024);
    await connection.read(buffer);
    await connection.write(new Uint8Array([21, 3, 3, 0, 2, 2, 70]));
    // Closing the connection with unread data could discard the alert.
    while (await connection.read(buffer).catch(() => null) !== null);
  })();
  const { err } = await runCli(["list", "--api", `127.0.0.1:${listener.addr.port}`]);
  await alert;
  assert.match(err, /: 127\.0\.0\.1:\d+ accepts only TLS: use sudo, or --api https:.* and --token\n$/);
});

Deno.test("a token is sent to another machine without TLS only on request", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const received = (async () => {
    using connection = await listener.accept();
    const buffer = new Uint8Array(1_024);
    await connection.read(buffer);
    await connection.write(new TextEncoder().encode("HTTP/1.1 400 Bad Request\r\n\r\n"));
    while (await connection.read(buffer).catch(() => null) !== null);
  })();
  // An IPv4 address in IPv6 is not recognized as loopback, like the address of another machine.
  const api = `[::ffff:127.0.0.1]:${listener.addr.port}`;
  const { err } = await runCli(["list", "--api", api, "--token", "s3cret"]);
  await received;
  assert.match(err, /:\d+ does not use TLS; --api http:\S+ sends the token unencrypted\n$/);
});

Deno.test("an agent's error is one line with escaped control characters", async () => {
  const cluster: FakeApi["cluster"] = {
    stop() {
      throw new ConnectError("no\x1b[2J such\nworkload", Code.NotFound);
    },
  };
  const result = await against({ cluster }, ["stop", "w9"]);
  assert.deepEqual(result, { code: 1, out: "", err: 'hypercore: Cannot stop "w9": no?[2J such?workload\n' });
});

Deno.test("an agent's own error message is printed unchanged", async () => {
  const cluster: FakeApi["cluster"] = {
    stop() {
      throw cannot('find workload "w9"', "not-found", "no such id");
    },
  };
  assert.equal(
    (await against({ cluster }, ["stop", "w9"])).err,
    'hypercore: Cannot find workload "w9": no such id\n',
  );
});

Deno.test("an agent without containerd is not reported as unreachable", async () => {
  const reason = "containerd does not answer (connect ECONNREFUSED /c.sock, stream closed)";
  const message = `Cannot create task "w9": ${reason}`;
  const cluster: FakeApi["cluster"] = {
    stop() {
      throw cannot('create task "w9"', "unavailable", reason);
    },
  };
  assert.equal((await against({ cluster }, ["stop", "w9"])).err, `hypercore: ${message}\n`);
});

Deno.test("an agent that closes a new connection gives one error line", async () => {
  for (const readsFirst of [false, true]) {
    const server = net.createServer((socket) => {
      if (readsFirst) socket.once("data", () => socket.destroy());
      else socket.destroy();
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    await using _server = server;
    const { port } = server.address() as net.AddressInfo;
    const { code, err } = await runCli(["move", "web", "--api", `127.0.0.1:${port}`]);
    assert.equal(code, 1);
    assert.match(err, /^hypercore: Cannot move "web": [^\n]*\n$/);
  }
});

Deno.test("an agent that ends during a session gives one error line", async () => {
  const api = await serveFakeApi({
    workloads: {
      async *exec(_requests, { signal }) {
        yield { response: { case: "stdout", value: new Uint8Array([10]) } };
        await once(signal, "abort");
      },
    },
  });
  let ending: PromiseLike<void> | undefined;
  const end = () => ending ??= api[Symbol.asyncDispose]();
  const { code, err } = await runCli(["exec", "--api", api.address, "web", "sh"], { onOut: end });
  await end();
  assert.equal(code, 125);
  assert.match(err, /^hypercore: Cannot run "sh" in "web": the connection to \S+ broke: [^\n]*\n$/);
});

Deno.test("an error of the agent about another server is not taken for a failure to reach the agent", async () => {
  const error = new RuntimeError("unavailable", "the registry says: connection refused");
  const { err } = await against(
    { cluster: { list: () => Promise.reject(toConnectError(error, silentLog)) } },
    ["list"],
  );
  assert.equal(err, "hypercore: Cannot list workloads: the registry says: connection refused\n");
});
