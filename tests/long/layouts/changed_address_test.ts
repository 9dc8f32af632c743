import assert from "node:assert/strict";
import { API_CERT_FILE } from "../../../agent/api/tls/key_pin.ts";
import { subnetsInUse } from "../../../agent/cluster/subnets/own_subnet.ts";
import { parseSubnet } from "../../../runtime/network/subnet.ts";
import { busyboxImage } from "../../support/images.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { findOn, LiveCluster, memberOf, step } from "../../e2e/support/live_cluster.ts";

const IMAGE = "test/web:1";

/** Replaces the address of an agent's machine, or only removes it. */
async function setAddress({ host }: LiveAgent, address?: string): Promise<void> {
  const add = address === undefined ? "" : `; ip address add ${address}/24 dev lan0`;
  await host.run("sh", "-ec", `ip -4 address flush dev lan0${add}`);
}

async function readyz(agent: LiveAgent): Promise<string> {
  return (await agent.request({ port: 8001, path: "/readyz" })).text;
}

Deno.test("a node follows the address of its machine", async (test) => {
  // The address of n1 is configured, that of n2 is not.
  await using cluster = await LiveCluster.start(2, {
    flags: ["--respawn-on-node-failure", "--respawn-quorum", "any"],
    flagsOf: (i) => i === 0 ? [] : ["--cluster-bind-addr", ":7946"],
  });
  const { agents } = cluster;
  const [n1, n2] = agents;
  const ids: string[] = [];
  for (const [agent, other] of [[n1, n2], [n2, n1]]) {
    await agent.load(busyboxImage(), IMAGE);
    // Not --node, which would exclude a failover.
    await other.ok("node", "cordon", other.name);
    ids.push(await agent.spawn("--image", IMAGE, "--ports", "8080:8080"));
    await other.ok("node", "uncordon", other.name);
  }
  const shims = () => agents.map((agent) => ids.map((id) => agent.shimPids(id)));
  const originals = shims();
  assert.deepEqual(originals.map((each) => each.map(({ length }) => length)), [[1, 0], [0, 1]]);
  const isListed = (address: string) =>
    cluster.until(`n1 lists n2 at ${address}`, async () => {
      const member = await memberOf(n1, "n2");
      return member?.status === "alive" && member.address === `${address}:7946`;
    });
  /** Waits until requests, calls and packets reach the other node, in both directions. */
  const areConnected = async () => {
    for (const [agent, id] of [[n1, ids[1]], [n2, ids[0]]] as const) {
      await cluster.until(`${agent.name} serves it`, async () => /Hello/.test(await agent.page(id)));
      await cluster.until(`${agent.name} calls it`, async () => (await agent.cli(["logs", id])).code === 0);
      const { gateway } = parseSubnet(
        (await subnetsInUse({ dataDir: (agent === n1 ? n2 : n1).dataDir, subnet: "" })).subnet,
      );
      await cluster.until(
        `the tunnel of ${agent.name} works`,
        () => agent.host.run("busybox", "ping", "-c1", "-W1", gateway).then(() => true, () => false),
      );
      assert.equal((await findOn(agent, id))?.generation, 1);
    }
    assert.deepEqual(shims(), originals);
  };
  await areConnected();

  await step(test, "to another address, without a failover", async () => {
    await setAddress(n2, "10.77.0.12");
    await isListed("10.77.0.12");
    // The first attempts succeed, because the connections from the former address are closed.
    assert.match(
      await n2.curl("-d", "", "-H", `Host: ${ids[0]}.example.com`, "-i", "127.0.0.1:8080"),
      /^HTTP\S+ (?!50[234])/,
    );
    await n2.ok("logs", ids[0]);
    await areConnected();
    assert.match(await n2.ok("node", "join-token", "create"), /@10\.77\.0\.12:7946/);
    for (const file of ["addresses.json", "gossip.snapshot"]) {
      const stored = () => Deno.readTextFileSync(`${n1.dataDir}/cluster/${file}`);
      await cluster.until(`n1 has the address in ${file}`, () => stored().includes("10.77.0.12"));
    }
  });

  await step(test, "through a short loss", async () => {
    await setAddress(n2);
    await cluster.until("n2 says so", async () => /lost its address 10\.77\.0\.12/.test(await readyz(n2)));
    await setAddress(n2, "10.77.0.12");
    await cluster.until("n2 is ready", () => n2.isReady());
    await areConnected();
  });

  await step(test, "but only reports a configured address that is gone", async () => {
    const gone = /no longer has 10\.77\.0\.1, the address of --cluster-bind-addr/;
    await setAddress(n1, "10.77.0.11");
    await cluster.until("n1 says so", async () => gone.test(await readyz(n1)));
    assert.match(await Deno.readTextFile(n1.logFile), gone);
  });

  await step(test, "and is joined by hand if all addresses have changed", async () => {
    await Promise.all(agents.map((agent) => agent.end("SIGKILL")));
    await setAddress(n2, "10.77.0.22");
    n1.flags = ["--cluster-bind-addr", "10.77.0.11:7946"];
    n2.flags = [];
    await Promise.all(agents.map((agent) => agent.run()));
    await n2.ok("node", "join", "10.77.0.11");
    await isListed("10.77.0.22");
    await areConnected();
  });

  await step(test, "also if it appears after the start, with the API's certificate", async () => {
    await n2.end("SIGTERM");
    await setAddress(n2);
    n2.flags = ["--http-bind-addr", ":8001"];
    // Not `run`, which expects an API without TLS.
    const process = n2.spawnCli(n2.agentArgs, { stdout: "null", stderr: "null" });
    try {
      const ask = (client: LiveAgent, host: string) =>
        client.curl("--cacert", `${n2.dataDir}/${API_CERT_FILE}`, `https://${host}:8001/readyz`);
      await cluster.until(
        "n2 runs",
        async () => /lost its address 10\.77\.0\.22/.test(await ask(n2, "127.0.0.1")),
      );
      await setAddress(n2, "10.77.0.32");
      await isListed("10.77.0.32");
      await cluster.until("its API answers there", async () => await ask(n1, "10.77.0.32") === "ready\n");
      await cluster.until("n1 serves it", async () => /Hello/.test(await n1.page(ids[1])));
    } finally {
      process.kill("SIGTERM");
      await process.status;
    }
  });
});
