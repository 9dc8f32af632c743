import assert from "node:assert/strict";
import { once } from "node:events";
import net, { type AddressInfo, type Socket } from "node:net";
import tls from "node:tls";
import { pem } from "../../agent/cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../agent/cluster/peer/make_certificate.ts";
import { API_CERT_FILE } from "../../agent/api/tls/key_pin.ts";
import { type CliWorld, runCli } from "../../cli/testing/run_cli.ts";
import { until } from "../support/until.ts";
import { startNodes } from "./nodes.ts";

const TOKEN = "a-token-for-the-failover-test";
const CONTEXTS = "/home/ann/.config/hypercore/contexts.json";
const NODES = "/home/ann/.config/hypercore/context-shop.nodes.json";

Deno.test("a context survives its node", async (t) => {
  await using cluster = await startNodes(["n1", "n2"], () => ({
    config: { insecure: false, grpcBindAddr: { host: "0.0.0.0", port: 0 } },
    parts: { token: TOKEN },
  }));
  const [{ dataDir, running }] = cluster.nodes;
  const files = {
    [`${dataDir}/token`]: TOKEN,
    [`${dataDir}/${API_CERT_FILE}`]: await Deno.readTextFile(`${dataDir}/${API_CERT_FILE}`),
  };
  const local = ["--api", `127.0.0.1:${running.apiAddress.port}`, "--data-dir", dataDir];
  const createToken = async (line: string) =>
    (await runCli(["token", "create", ...line.split(" "), ...local], { files })).out.trimEnd();
  const admin = await createToken("ann --role admin");
  const scoped = await createToken("ci --role operate --scope shop");

  // The context's address leads to n1 through a link that the test can break.
  let link: "up" | "silent" | "down" | "cut after the request" = "up";
  await using front = await listen(net.createServer((client) => {
    if (link === "down") client.destroy();
    if (link === "down" || link === "silent") return void client.resume();
    const agent = net.connect(running.apiAddress.port, "127.0.0.1").on("error", () => client.destroy());
    client.on("close", () => agent.destroy()).pipe(agent);
    agent.on("data", (data) => {
      const hasEffect = link === "cut after the request" && running.cluster.core.nodes().some(isCordoned);
      if (hasEffect) client.destroy();
      else client.write(data);
    });
  }));
  let world: CliWorld = {};
  const cli = (line: string) => runCli(["--context", "shop", ...line.split(" ")], world);
  const learn = async (token: string) => {
    link = "up";
    world = { env: { HOME: "/home/ann" } };
    // Unlike 127.0.0.1, this address of the loopback interface counts as another machine's.
    await cli(`context add shop --api https://0.0.0.0:${front.port} --token ${token}`);
    await until("both nodes are known", async () => {
      await cli("ps -A");
      return /n1, n2/.test((await cli("context list")).out);
    });
  };

  await t.step("a silent node delays only the first command, also with a scoped token", async () => {
    await learn(scoped);
    const saved = world.files![CONTEXTS];
    link = "silent";
    const first = await cli("ps -A");
    assert.match(
      first.err,
      /^warning: cannot reach node n1 \(0\.0\.0\.0:\d+\) of context "shop"; using node /,
    );
    const before = front.connections();
    const second = await cli("ps -A");
    assert.deepEqual([first.code, second.code, second.err, front.connections()], [0, 0, "", before]);
    assert.equal(world.files![CONTEXTS], saved);
  });

  await t.step("a command about the context's own node does not fail over", async () => {
    await learn(admin);
    link = "down";
    assert.equal((await cli("node list")).code, 0);
    for (const line of ["node leave", "node info", "image list"]) {
      const { code, err } = await cli(line);
      assert.equal(code, 1);
      assert.match(err, /node n1 \(0\.0\.0\.0:\d+\) of context "shop".*no other was tried/);
    }
  });

  await t.step("a call that was sent is not repeated on another node", async () => {
    await learn(admin);
    link = "cut after the request";
    const { code, err } = await cli("node cordon n1");
    assert.equal(code, 1);
    assert.match(err, /^Cluster: context "shop"\nhypercore: .*node n1 .* of context "shop"/);
    assert.doesNotMatch(err, /using node/);
  });

  await t.step("a learned address without the cluster's key gets no request", async () => {
    await learn(admin);
    const key = makeKey();
    const [notBefore, notAfter] = [-1, 1].map((days) => new Date(Date.now() + days * 86_400_000));
    const cert = pem("CERTIFICATE", makeCertificate({ key, names: ["127.0.0.1"], notBefore, notAfter }));
    let received = "";
    const record = (socket: Socket) => socket.on("data", (data) => received += data).on("error", () => {});
    await using other = await listen(
      tls.createServer({ key: pem("PRIVATE KEY", key), cert, ALPNProtocols: ["h2"] }, record),
    );
    const nodes = [{ name: "n2", address: `127.0.0.1:${other.port}` }];
    world.files![NODES] = JSON.stringify({ ...JSON.parse(world.files![NODES]), nodes });
    // Even a trusted certificate is not enough if it is only for the learned address.
    world.files!["/ca.pem"] = cert;
    link = "down";
    for (const flags of ["", " --api-ca /ca.pem"]) {
      const { err } = await cli(`ps -A${flags}`);
      assert.match(
        err,
        /no node of context "shop" can be reached:\n {2}node n1 .*\n {2}node n2 .*expected key/,
      );
    }
    assert.equal(received, "");
  });

  await t.step("a damaged list of nodes is learned again", async () => {
    await learn(admin);
    world.files![NODES] = "{";
    assert.equal((await cli("ps -A")).err, "");
    assert.match((await cli("context list")).out, /n1, n2/);
  });

  await t.step("errors for the wrong port or scheme name the context and the remedy", async () => {
    for (
      const [api, message] of [
        [
          `http://0.0.0.0:${running.apiAddress.port}`,
          /of context "shop" broke: .* the scheme, which is https/,
        ],
        [
          `https://0.0.0.0:${running.httpAddress.port}`,
          /of context "shop" is not the gRPC port .*context add shop/,
        ],
      ] as const
    ) {
      await cli(`context add shop --api ${api} --token ${admin}`);
      assert.match((await cli("ps -A")).err, message);
    }
  });
});

function isCordoned({ header }: { header?: { cordoned: boolean } }): boolean {
  return header?.cordoned === true;
}

/** Lets a server listen on a free port of the loopback interface, and counts its connections. */
async function listen(server: net.Server) {
  const sockets: Socket[] = [];
  server.on("connection", (socket) => sockets.push(socket.on("error", () => {})));
  await once(server.listen(0, "127.0.0.1"), "listening");
  return {
    port: (server.address() as AddressInfo).port,
    connections: () => sockets.length,
    async [Symbol.asyncDispose]() {
      for (const socket of sockets) socket.destroy();
      await new Promise((done) => server.close(done));
    },
  };
}
