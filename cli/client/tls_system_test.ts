import assert from "node:assert/strict";
import { once } from "node:events";
import net, { type Socket } from "node:net";
import tls from "node:tls";
import { API_CERT_FILE } from "../../agent/api/tls/key_pin.ts";
import { pem } from "../../agent/cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../agent/cluster/peer/make_certificate.ts";
import { AuditService } from "../../proto/gen/hypercore/v1/audit_pb.ts";
import { startNodes } from "../../tests/cluster/nodes.ts";
import { until } from "../../tests/support/until.ts";
import { runCli } from "../testing/run_cli.ts";

const TOKEN = "a-token-for-the-tls-test";
const OTHER_PIN = `sha256//${"A".repeat(43)}=`;

Deno.test("an API beyond loopback is reached by TLS without any set-up", async (t) => {
  const grpcBindAddr = { host: "0.0.0.0", port: 0 };
  await using cluster = await startNodes(["n1", "n2"], () => ({
    config: { insecure: false, grpcBindAddr },
    parts: { token: TOKEN },
  }));
  const [{ dataDir, running }, other] = cluster.nodes;
  const address = `127.0.0.1:${running.apiAddress.port}`;
  const certFile = `${dataDir}/${API_CERT_FILE}`;
  let pin = "";

  await t.step("on the same machine", async () => {
    const files = { [`${dataDir}/token`]: TOKEN, [certFile]: await Deno.readTextFile(certFile) };
    const { out, err } = await runCli(["node", "info", "--json", "--api", address, "--data-dir", dataDir], {
      files,
    });
    assert.equal(err, "");
    pin = JSON.parse(out).apiPin;
  });

  await t.step("from another machine, with the pin", async () => {
    const remote = (...args: string[]) => runCli(["list", ...args], { env: { HYPERCORE_TOKEN: TOKEN } });
    for (const api of [address, `https://${address}`]) {
      assert.deepEqual(await remote("--api", api, "--api-pin", pin, "--quiet"), {
        code: 0,
        out: "",
        err: "",
      });
    }
    for (const args of [["--api-pin", OTHER_PIN], []]) {
      const { code, err } = await remote("--api", `https://${address}`, ...args, "--token", "a-wrong-token");
      assert.equal(code, 1);
      assert.match(err, /certificate/i);
    }
  });

  await t.step("from another machine, with only a token, and on every node", async () => {
    const env = { HYPERCORE_TOKEN: TOKEN, HYPERCORE_API_PIN: pin };
    const created = await runCli(["token", "create", "ann", "--role", "read", "--api", address], { env });
    const token = created.out.trimEnd();
    for (const { running } of cluster.nodes) {
      const api = `https://127.0.0.1:${running.apiAddress.port}`;
      const list = () => runCli(["list", "--quiet", "--api", api], { env: { HYPERCORE_TOKEN: token } });
      await until("the node knows the token", async () => (await list()).code === 0);
      const { code, err } = await runCli(["node", "leave", "--api", api], {
        env: { HYPERCORE_TOKEN: token },
      });
      assert.deepEqual(
        [code, err],
        [
          1,
          'hypercore: Cannot handle the request: it needs the role "admin", and "ann" has the role "read"\n',
        ],
      );
    }
    const listed = await runCli(["token", "list", "--api", address], { env });
    assert.match(listed.out, /^ann +read( +-){8} +\S+Z +local +-$/m);
    assert.equal((await runCli(["token", "remove", "ann", "--api", address], { env })).out, "ann\n");
    const { code, err } = await runCli(["list", "--api", `https://${address}`], {
      env: { HYPERCORE_TOKEN: token },
    });
    assert.equal(code, 1);
    assert.match(err, /valid token/);
  });

  await t.step("by curl, with the pin or the certificate", async () => {
    const curl = async (...args: string[]) => {
      const url = `https://localhost:${running.apiAddress.port}/hypercore.v1.NodeService/Info`;
      const headers = ["-H", `authorization: Bearer ${TOKEN}`, "-H", "content-type: application/json"];
      const { code } = await new Deno.Command("curl", { args: ["-sf", ...args, ...headers, "-d", "{}", url] })
        .output();
      return code;
    };
    assert.equal(await curl("-k", "--pinnedpubkey", pin), 0);
    assert.equal(await curl("--cacert", certFile), 0);
    assert.equal(await curl("-k", "--pinnedpubkey", OTHER_PIN), 90);
    assert.equal(await curl(), 60);
  });

  await t.step("a server on the way can only interrupt the connection", async () => {
    await using attacker = await intercept(running.apiAddress.port);
    const { port } = attacker;
    const headers = ["-H", `authorization: Bearer ${TOKEN}`, "-H", "content-type: application/json"];
    const url = `https://localhost:${port}/hypercore.v1.NodeService/Info`;
    const args = ["-skf", "--http1.1", ...headers, "-d", "{}", url];
    assert.ok((await new Deno.Command("curl", { args }).output()).success, "a client that verifies nothing");
    assert.match(attacker.seen(), new RegExp(`Bearer ${TOKEN}.*"apiPin"`, "s"));

    // An IPv4 address in IPv6 is not recognized as loopback, like the address of another machine.
    for (const api of [`https://127.0.0.1:${port}`, `[::ffff:127.0.0.1]:${port}`]) {
      for (const args of [["--api-pin", pin], []]) {
        const { code, err } = await runCli(["list", "--api", api, ...args], {
          env: { HYPERCORE_TOKEN: TOKEN },
        });
        assert.equal(code, 1);
        assert.match(err, /certificate/, api);
      }
    }
    assert.equal(attacker.seen(), "");
  });

  await t.step("with a new key", async () => {
    const env = { HYPERCORE_TOKEN: TOKEN, HYPERCORE_API_PIN: pin };
    const { out } = await runCli(["token", "replace-key", "--api", address], { env });
    for (const { running } of cluster.nodes) {
      const args = ["list", "--api", `127.0.0.1:${running.apiAddress.port}`, "--api-pin", out.trimEnd()];
      await until("the node uses it", async () => (await runCli(args, { env })).code === 0);
      assert.equal((await runCli(args.slice(0, -2), { env })).code, 1);
    }
  });

  const { entries } = await other.running.methods(AuditService).read(
    { node: "", sinceMs: 0n, limit: 0 } as never,
    { signal: new AbortController().signal } as never,
  );
  const refused = entries!.filter(({ call }) => call === "token");
  assert.equal(refused.length, 1, "the wrong token was sent to no unverified server");
});

/**
 * Starts a server with a certificate of its own that forwards connections to an agent's API. `seen` returns what it has read since
 * the last call, also from clients without TLS.
 */
async function intercept(apiPort: number) {
  let text = "";
  const sockets = new Set<Socket>();
  const read = (socket: Socket) => socket.on("data", (data) => text += data);
  const join = (...pair: Socket[]) => {
    for (const [i, socket] of pair.entries()) {
      sockets.add(socket);
      socket.on("error", () => {}).on("close", () => pair[1 - i].destroy());
      socket.pipe(pair[1 - i]);
    }
  };
  const key = makeKey();
  const [notBefore, notAfter] = [-1, 1].map((days) => new Date(Date.now() + days * 86_400_000));
  const cert = pem("CERTIFICATE", makeCertificate({ key, names: ["localhost"], notBefore, notAfter }));
  const decrypting = tls.createServer({
    key: pem("PRIVATE KEY", key),
    cert,
    ALPNProtocols: ["h2", "http/1.1"],
  });
  decrypting.on("secureConnection", (client) => {
    const ALPNProtocols = [client.alpnProtocol || "http/1.1"];
    const agent = tls.connect({ host: "127.0.0.1", port: apiPort, rejectUnauthorized: false, ALPNProtocols });
    read(client);
    read(agent);
    join(client, agent);
  }).on("tlsClientError", () => {});
  const portOf = async (server: net.Server) => {
    await once(server.listen(0, "127.0.0.1"), "listening");
    return (server.address() as net.AddressInfo).port;
  };
  const inner = await portOf(decrypting);
  const accepting = net.createServer((client) => {
    client.once("data", (data: Uint8Array) => {
      const isTls = data[0] === 22;
      if (!isTls) text += new TextDecoder().decode(data);
    });
    join(client, net.connect(inner, "127.0.0.1"));
  });
  return {
    port: await portOf(accepting),
    seen() {
      const seen = text;
      text = "";
      return seen;
    },
    async [Symbol.asyncDispose]() {
      for (const socket of sockets) socket.destroy();
      await Promise.all([accepting, decrypting].map((server) => new Promise((done) => server.close(done))));
    },
  };
}
