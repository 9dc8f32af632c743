/**
 * Part of `make test-long NAME=layouts`: blocks what a cluster needs, one thing after the other, in a node's firewall and in the provider's.
 * `check` must name each cause, and the remedy that it prints must work. `HYPERCORE_STEPS=TEXT` selects the rows whose names contain TEXT.
 *
 * @module
 */
import assert from "node:assert/strict";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import {
  applyRemedies,
  assertClean,
  problemsOf,
  untilClean,
  withFirewall,
} from "../../e2e/support/firewall_steps.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { isWhole, joinAddress, step } from "../../e2e/support/live_cluster.ts";
import { buildProvider } from "./provider.ts";
import type { Layout } from "./table.ts";

const IMAGE = "test/web:1";
const at = (node: string) => `deploy: { placement: { constraints: [node.hostname == ${node}] } }`;
/** The last two services must not be blamed on the network, and the last one must keep sleeping. */
const COMPOSE = `
services:
  client: { image: ${IMAGE}, ${at("n1")} }
  web: { image: ${IMAGE}, ports: ["8080:8080"], ${at("n2")} }
  deaf: { image: ${IMAGE}, ports: ["8081:9"], ${at("n2")} }
  napping: { image: ${IMAGE}, ports: ["8082:8080"], x-hypercore: { sleep_after: 5s }, ${at("n2")} }
`;

/** Each machine has a network of its own, so that all packets pass the router. */
const ROUTED: Layout = {
  interfaces: ["eth0"],
  router: "",
  routerPerMachine:
    "ip address add 172.20.$n.254/24 dev eth0; sysctl -qw net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0",
  machine: "ip address add 172.20.$n.1/24 dev eth0; ip route add default via 172.20.$n.254",
  address: (n) => `172.20.${n}.1`,
};

/** What is needed at n2, as a match of nft, with what `check` says if the node's firewall drops it, and if the provider's does. */
const PORTS = [
  ["tcp dport 7946", /drops TCP port 7946 \(gossip\)/, /^port n2: its TCP port 7946/],
  ["udp dport 7946", /drops UDP port 7946 \(gossip\)/, /^port n2: its UDP port 7946/],
  ["tcp dport 7947", /drops TCP port 7947 \(forwarded requests\)/, /^port n2: its TCP port 7947/],
  ["udp dport 7947", /drops UDP port 7947 \(the tunnel\)/, /^tunnel n1: .* n2: no answer on UDP port 7947/],
  ["tcp dport 7700-7899", /drops TCP ports 7700-7899 \(mirrored/, /^port n2: its TCP ports 7700-7899/],
  ["tcp dport 8080", /drops TCP port 8080 \(published\)/, /^port n2: its published TCP port 8080/],
] as const;

/** Other rules of n2's firewall: the hook, the match, and what `check` says. */
const RULES = [
  ["forward", "", /drops connections between workloads, connections with the workloads of other nodes/],
  ["forward", `iifname "hc-tunnel"`, /drops connections with the workloads of other nodes/],
  ["forward", `oifname "eth0"`, /drops connections of workloads to the outside/],
  ["input", "udp dport 53", /drops the DNS queries of workloads/],
  ["input", "tcp dport 53", /drops the DNS queries of workloads/],
  ["output", "udp dport 53", /drops the node's DNS queries/],
  ["output", "tcp dport 7947", /drops outgoing TCP port 7947/],
  ["input", `ip saddr ${ROUTED.address(1)} tcp dport 7947`, /drops TCP port 7947/],
] as const;

Deno.test("check names each thing that is blocked, and a remedy that works", async (t) => {
  await using stack = new AsyncDisposableStack();
  const { router, outside, machines } = stack.use(await buildProvider(ROUTED));
  const agents: LiveAgent[] = [];
  for (const [index, host] of machines.entries()) {
    agents.push(stack.use(await LiveAgent.prepare({ host, name: `n${index + 1}` })));
  }
  const [n1, n2, n3] = agents;
  const deploy = () => n1.cli(["up", "--yes", "-p", "shop", "-f", `${n1.dir}/compose.yaml`]);
  const row = (name: string, take: () => Promise<void>) =>
    name.includes(Deno.env.get("HYPERCORE_STEPS") ?? "") ? step(t, name, take) : undefined;
  const works = async () => {
    await isWhole(agents);
    await untilClean(n1);
    await until("a workload reaches the service, and resolves an outside name", async () => {
      const script = "timeout 5 wget -qO- web:8080; nslookup -type=a outside.test";
      return /^Hello[^]*192.0.2.7/.test(
        (await n1.cli(["exec", "-T", "shop/client", "sh", "-c", script])).out,
      );
    });
    assert.match(await n1.ok("exec", "-T", "shop/web", "nslookup", "-type=a", "outside.test"), /192.0.2.7/);
    for (const n of [1, 2]) {
      const url = `http://${ROUTED.address(n)}:8080`;
      assert.match((await outside.run("curl", "-s", "--noproxy", "*", "-m", "30", url)).stdout, /^Hello/);
    }
  };

  await step(t, "check is silent at once after each join, and after a deploy", async () => {
    for (const [index, agent] of agents.entries()) {
      const join = index === 0 ? [] : ["--join", await joinAddress(n1)];
      agent.flags = ["--cluster-bind-addr", `${ROUTED.address(index + 1)}:7946`, ...join];
      await agent.run();
      await Promise.all([assertClean(n1), assertClean(agent)]);
    }
    await n1.ok("check");
    await n1.load(busyboxImage(), IMAGE);
    await Deno.writeTextFile(`${n1.dir}/compose.yaml`, COMPOSE);
    const { code, err } = await deploy();
    assert.equal(code, 0, err);
    assert.doesNotMatch(err, /firewall/);
    await Promise.all(agents.map(assertClean));
    await works();
  });

  await row("checks neither keep a workload awake nor wake it", async () => {
    const isAsleep = async () => /napping.* (sleeping|asleep)/.test(await n2.ok("list"));
    await until("it sleeps", async () => (await assertClean(n1), await isAsleep()));
    await assertClean(n1);
    assert.ok(await isAsleep());
  });

  for (
    const [hook, match, named] of [
      ...PORTS.slice(0, -1).map(([match, named]) => ["input", match, named] as const),
      ...RULES,
    ]
  ) {
    await row(`a node's chain ${hook} drops ${match || "everything"}`, async () => {
      await using firewall = await withFirewall(
        n2,
        `chain ${hook} { type filter hook ${hook} priority 0; ${match} drop; }`,
      );
      // Without this port, no other node can ask n2.
      const isCutOff = match === "tcp dport 7946";
      if (isCutOff) {
        assert.match(
          (await problemsOf(n1)).join("\n"),
          /^port n2: its TCP port 7946 .*"hypercore check" there/m,
        );
      }
      const printed = await applyRemedies(isCutOff ? n2 : n1, n2);
      assert.match(
        printed,
        new RegExp(`Node n2: chain "${hook}" of nftables table "inet filter" ${named.source}`),
      );
      assert.doesNotMatch(printed, /as root on n[13]|provider's firewall\.$/m);
      await works();
      await firewall.reload();
      await works();
    });
  }

  for (
    const [match, , named] of [
      ...PORTS,
      ["udp dport 53", "", /^network n2: .* name server 203.0.113.10 does not answer/] as const,
    ]
  ) {
    await row(`the provider drops ${match}`, async () => {
      const rule = `ip ${match.endsWith(" 53") ? "saddr" : "daddr"} ${ROUTED.address(2)} ${match} drop`;
      await router.run(
        "nft",
        `table ip provider { chain firewall { type filter hook forward priority 0; ${rule}; }; }`,
      );
      const problems = await problemsOf(n1), line = problems.find((each) => named.test(each));
      assert.match(line ?? problems.join("\n"), new RegExp(`${named.source}.*provider's firewall`));
      assert.deepEqual(problems.filter((each) => each.startsWith("firewall")), []);
      // The remedy names the port that is to be opened.
      const [, protocol, ports] = /(TCP|UDP) ports? ([\d-]+) (?:for all members|to it)/.exec(
        line!.replace("UDP and TCP", "UDP"),
      )!;
      await router.run(
        "nft",
        `insert rule ip provider firewall ${protocol.toLowerCase()} dport ${ports} accept`,
      );
      await works();
      await router.run("nft", "delete table ip provider");
    });
  }

  await row("a port that the service's node closes is closed on all nodes, until up opens it", async () => {
    {
      await using _ = await withFirewall(
        n2,
        "chain input { type filter hook input priority 0; tcp dport 8080 drop; }",
      );
      assert.match((await n1.cli(["check"])).out, /the firewall of n2 closes port 8080 of web/);
      assert.match((await deploy()).err, /port 8080 of web is closed to public addresses on all nodes/);
      await assertClean(n1);
      const visit = () => outside.run("curl", "-s", "--noproxy", "*", "-m", "2", `${ROUTED.address(1)}:8080`);
      await until("n1 drops the visitor", () => visit().then(() => false, () => true));
    }
    await deploy();
    await works();
  });

  await row("deploy names the chains of a usual nftables.conf", async () => {
    await using _ = await withFirewall(
      n2,
      `chain input { type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept; }
       chain forward { type filter hook forward priority 0; policy drop; }`,
    );
    const { err } = await deploy();
    assert.match(err, /^warning: the firewall of n2: chain "forward" of nftables table "inet filter" drops/m);
    await n2.host.run("sh", "-ec", err.match(/^ {4}\S.*/gm)!.join("\n"));
    await n2.host.run("nft", "add rule inet filter input tcp dport 8080-8082 accept");
    await deploy();
    await works();
    assert.doesNotMatch((await deploy()).err, /firewall/);
  });

  await row("the probes of a killed agent leave nothing behind", async () => {
    const traces = async () =>
      (await n3.host.run("sh", "-c", "ls /run/netns; nft list tables")).stdout.match(/probe/g) ?? [];
    // Keeps the check waiting.
    await router.run(
      "nft",
      "table ip provider { chain firewall { type filter hook forward priority 0; udp dport 53 drop; }; }",
    );
    const checking = n1.cli(["check"]);
    await until("n3 has a probe network and its table", async () => (await traces()).length === 2);
    await n3.end("SIGKILL");
    await checking;
    await router.run("nft", "delete table ip provider");
    await n3.run();
    await until("they are gone", async () => (await traces()).length === 0);
    await works();
  });

  await row("a machine that has just died is not blamed on the network", async () => {
    await n3.host.run("ip", "link", "set", "eth0", "down");
    await n3.killMachine();
    for (const line of await problemsOf(n1)) assert.match(line, /^port n3: it does not respond/);
  });
});
