import assert from "node:assert/strict";
import { BOB } from "../../../agent/proxy/testing/users.ts";
import type { TestHost } from "../../support/host.ts";
import { LARGE_FILE } from "../../../runtime/machine/ballast.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { Pebble } from "../../support/pebble.ts";
import { containsPrivateKey } from "../../support/private_keys.ts";
import type { TlsClientReport } from "../../support/tls_client.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";

const IMAGE = "test/web:1";
const ALL = [0, 1, 2].map(TestLan.address);
const [N1, N2, N3] = ALL;
const DOMAINS = { "one.test": [N2], "two.test": [N1, N3], "all.test": ALL };

Deno.test("domains have valid certificates on every node, also when the ordering node fails", async (test) => {
  await using pebble = await Pebble.create({ address: TestLan.address(3) });
  const flags = [...pebble.flags, "--profile", "lan", "--no-respawn-on-node-failure"];
  await using cluster = await LiveCluster.start(3, { flags, spareHosts: 1 });
  const { agents, lan } = cluster;
  const [n1, n2, n3] = agents;
  const outside = lan.hosts[3];
  const rootFile = `${pebble.dir}/root.pem`, packetFile = `${pebble.dir}/packets`;
  const capture = await lan.capture(packetFile);
  const names = Object.keys(DOMAINS);

  await step(test, "names that lead to one, two or all nodes", async () => {
    await Promise.all(agents.map(({ host }) => pebble.serveNames(host)));
    await pebble.run(outside);
    for (const [domain, addresses] of Object.entries(DOMAINS)) await pebble.point(domain, addresses);
    await n1.load(busyboxImage(), IMAGE);
    await n1.spawn(
      ...["--image-ref", IMAGE, "--mem", "64", "--ports", "80:8080"],
      ...["--domain", "one.test", "--domain", "all.test"],
    );
    // Two services share the third name, and a password protects it, also where the challenges are.
    const at = (path: string) => ({
      image: IMAGE,
      ports: ["8080"],
      healthcheck: { test: "true", interval: "1s" },
      stop_grace_period: "0s",
      "x-hypercore": { routes: [{ domain: "two.test", path, strip: true, basic_auth: BOB }] },
    });
    await Deno.writeTextFile(
      `${n1.dir}/two.yaml`,
      JSON.stringify({ name: "two", services: { web: at("/"), api: at("/api") } }),
    );
    await n1.ok("deploy", "-f", `${n1.dir}/two.yaml`);
    await Deno.writeTextFile(rootFile, await pebble.root());
    await cluster.until("there are certificates", async () => {
      return (await Promise.all(names.map((name) => expiryOf(n1, name)))).every((expiry) =>
        expiry !== undefined
      );
    });
    await cluster.until("all nodes serve all domains", async () => {
      const statuses = await Promise.all(names.flatMap((domain) =>
        ALL.map((address) =>
          n3.curl(
            ...["-L", "-o", "/dev/null", "-w", "%{http_code} %{scheme}", "--cacert", rootFile],
            ...[80, 443].flatMap((port) => ["--resolve", `${domain}:${port}:${address}`]),
            ...[
              "--user",
              "bob:builder",
              "--location-trusted",
              `http://${domain}/${domain === "two.test" ? "api/" : ""}`,
            ],
          )
        )
      ));
      return statuses.every((status) => status.toUpperCase() === "200 HTTPS");
    });
  });

  await step(test, "a renewal under load", async () => {
    const client = connectAlways(outside, "all.test", rootFile);
    await cluster.until("the client has seen the certificate", () => client.certificates() >= 1);
    const before = await expiryOf(n1, "all.test");
    assert.match(await n1.ok("certificates", "replace-key"), /^replaced the key of https:\S+\n$/);
    await n2.ok("certificates", "renew", "all.test");
    await isRenewed(cluster, agents, before);
    const serialAt = (address: string) =>
      n3.curl(
        ...["-o", "/dev/null", "-w", "%{certs}", "--cacert", rootFile],
        ...["--resolve", `all.test:443:${address}`, "https://all.test/"],
      );
    await cluster.until("all nodes have one certificate", async () => {
      const all = await Promise.all(ALL.map(serialAt));
      return all[0] !== "" && new Set(all).size === 1;
    });
    await cluster.until("the client has seen the new certificate", () => client.certificates() >= 2);
    const { handshakes, failures, serials } = await client.stop();
    if (failures.length > 0) throw new Error([...failures, await cluster.logs()].join("\n"));
    assert.ok(handshakes > 0);
    assert.equal(serials.length, 2);
  });

  await step(
    test,
    "a partition during an order, and an authority that has forgotten the account",
    async () => {
      await pebble.run(outside, { sleepSeconds: 2 });
      const { before, orderer, others } = await renew(cluster, pebble);
      const at = agents.indexOf(orderer);
      await lan.cut([at], others.map((each) => agents.indexOf(each)));
      await isRenewed(cluster, others, before);
      await lan.heal();
      await isRenewed(cluster, [orderer], before);
      assert.equal(await pebble.issued(), 1);
    },
  );

  await step(test, "the death of the ordering node", async () => {
    const { before, orderer, others } = await renew(cluster, pebble);
    await orderer.end("SIGKILL");
    await isRenewed(cluster, others, before);
    assert.equal(await pebble.issued(), 2);
  });

  await step(test, "private keys are only in files that nobody else can read", async () => {
    await capture[Symbol.asyncDispose]();
    const packets = await Deno.readFile(packetFile);
    assert.ok(new TextDecoder("latin1").decode(packets).includes("/.well-known/acme-challenge/"));
    const [survivor] = agents.filter(({ pid }) => pid !== undefined);
    const answers = [
      await survivor.ok("certificates", "--json"),
      await survivor.metrics(),
    ];
    const logs = await Promise.all(agents.map(({ logFile }) => Deno.readFile(logFile)));
    for (const data of [packets, ...answers, ...logs]) {
      assert.ok(data.length > 0);
      assert.ok(!containsPrivateKey(data));
    }
    // Nothing is written to the large file of the ballast.
    const files = [survivor.dataDir, "-type", "f", "-not", "-path", `${survivor.dataDir}/${LARGE_FILE}`];
    const { stdout } = await survivor.host.run("find", ...files, "-printf", "%m %p\\n");
    const modes = new Set<string>();
    for (const [, mode, file] of stdout.matchAll(/^(\d+) (.*)$/gm)) {
      if (containsPrivateKey(await Deno.readFile(file))) modes.add(mode);
    }
    assert.deepEqual([...modes], ["600"]);
  });
});

/** Returns until when an agent's certificate for a domain is valid; undefined without one. */
async function expiryOf(agent: LiveAgent, domain: string): Promise<string | undefined> {
  const all: { name: string; expiresAt?: string }[] = JSON.parse(await agent.ok("certificates", "--json"));
  return all.find(({ name }) => name === domain)?.expiresAt;
}

/** Waits until agents have another certificate for all.test than the one that expires at `before`. */
async function isRenewed(
  cluster: LiveCluster,
  agents: readonly LiveAgent[],
  before: string | undefined,
): Promise<void> {
  for (const agent of agents) {
    await cluster.until(`${agent.name} has the new certificate`, async () => {
      return await expiryOf(agent, "all.test") !== before;
    });
  }
}

/** Orders a new certificate for all.test. Resolves once a node has begun; the authority then validates the domain at the others. */
async function renew(cluster: LiveCluster, pebble: Pebble) {
  const { agents } = cluster;
  const before = await expiryOf(agents[0], "all.test");
  const countOrders = () =>
    Promise.all(agents.map(async ({ logFile }) => {
      return (await Deno.readTextFile(logFile)).split("ordering a certificate").length;
    }));
  const counts = await countOrders();
  await agents[1].ok("certificates", "renew", "all.test");
  let orderer: LiveAgent | undefined;
  await cluster.until("a node orders", async () => {
    const current = await countOrders();
    orderer = agents.find((_, i) => current[i] > counts[i]);
    return orderer !== undefined;
  }, { isUrgent: true });
  // Pebble tries only the first address of a domain.
  await pebble.point("all.test", ALL.filter((_, i) => agents[i] !== orderer));
  return { before, orderer: orderer!, others: agents.filter((agent) => agent !== orderer) };
}

/** Connects to all nodes at a domain again and again, until `stop` is called. */
function connectAlways(host: TestHost, domain: string, rootFile: string) {
  const script = new URL("../../support/tls_client.ts", import.meta.url).pathname;
  const args = ["run", "-A", "--no-config", "--no-check", script, domain, rootFile, ...ALL];
  const client = host.spawn(Deno.execPath(), args, { stdin: "piped", stdout: "piped", stderr: "piped" });
  let progress = "";
  const read = client.stderr.pipeThrough(new TextDecoderStream()).pipeTo(
    new WritableStream({ write: (text) => void (progress += text) }),
  );
  return {
    /** Returns the number of different certificates that it has received so far. */
    certificates: () => progress.match(/^serial /gm)?.length ?? 0,
    async stop(): Promise<TlsClientReport> {
      await client.stdin.close();
      const [report] = await Promise.all([new Response(client.stdout).text(), read]);
      assert.ok((await client.status).success, progress);
      return JSON.parse(report);
    },
  };
}
