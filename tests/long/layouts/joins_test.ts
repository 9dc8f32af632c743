/**
 * Joins that go wrong, or by another address than the usual one. Part of `make test-long NAME=layouts`; `HYPERCORE_LAYOUTS=joins` selects them.
 *
 * @module
 */
import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { API_CERT_FILE } from "../../../agent/api/tls/key_pin.ts";
import { TUNNEL_INTERFACE } from "../../../runtime/network/interface_names.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { listedMembers } from "../../e2e/support/listed.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { joinAddress, step } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { buildProvider } from "./provider.ts";
import { type Layout, LAYOUTS } from "./table.ts";

const COMPOSE = `
services:
  files: { image: "test/web:1", volumes: ["data:/data"] }
volumes:
  data: { x-hypercore: { copies: 2 } }
`;
const ignore = Deno.env.get("HYPERCORE_LAYOUTS")?.split(",").includes("joins") === false;

/** Prepares an agent on each machine of a layout. */
async function agentsIn(layout: Layout, stack: AsyncDisposableStack): Promise<LiveAgent[]> {
  const agents: LiveAgent[] = [];
  for (const [index, host] of stack.use(await buildProvider(layout)).machines.entries()) {
    agents.push(stack.use(await LiveAgent.prepare({ host, name: `n${index + 1}` })));
  }
  return agents;
}

/** Waits until the agents list exactly these addresses as alive, and their tunnels are up. */
async function untilListed(agents: readonly LiveAgent[], wanted: readonly string[]): Promise<void> {
  for (const agent of agents) {
    await until(`${agent.name} lists ${wanted}`, async () => {
      const alive = (await listedMembers(agent)).filter(({ status }) => status === "alive");
      const { members } = JSON.parse((await agent.call("hypercore.v1.ClusterAdminService/Members")).text);
      const paths = members.filter(({ tunnel }: { tunnel?: { status: string } }) => tunnel?.status === "up");
      return `${alive.map(({ address }) => address).sort()}` === `${wanted}` &&
        paths.length === wanted.length - 1;
    });
  }
}

/** Returns the log of an agent whose join is refused. */
async function refusalOf(agent: LiveAgent, ...flags: string[]): Promise<string> {
  agent.flags = flags;
  const { code, err } = await agent.runToEnd();
  assert.equal(code, 1, err);
  return err;
}

/** Replaces what a machine's firewall drops; `matches` are expressions of nft. */
async function drop({ host }: LiveAgent, ...matches: string[]): Promise<void> {
  const rules = matches.map((match) => `${match} drop;`).join(" ");
  const table = `table inet host { chain input { type filter hook input priority 0; ${rules} }; }`;
  await host.run("nft", `add table inet host; delete table inet host; ${table}`);
}

const at = (join: string, address: string) => `${join.split("@")[0]}@${address}`;

Deno.test("a join names the closed port, and its address lasts", { ignore }, async (t) => {
  await using stack = new AsyncDisposableStack();
  // Without the provider's firewall, and with routes for further private addresses.
  const router = "ip address add 172.31.1.1/32 dev eth0; ip address add 10.0.0.254/24 dev eth1";
  const [n1, n2, n3] = await agentsIn({ ...LAYOUTS["private-network"], router }, stack);
  n1.flags = ["--http-bind-addr", ":8001"];
  await n1.run();
  const join = await joinAddress(n1);
  assert.match(join, /@10\.0\.0\.1:7946,198\.51\.100\.1:7946$/);
  const privately = ["--join", at(join, "10.0.0.1")];

  await step(t, "a closed port of gossip or hops refuses the join", async () => {
    for (const [protocol, port] of [["tcp", 7946], ["udp", 7946], ["tcp", 7947]] as const) {
      await drop(n2, `${protocol} dport ${port}`);
      const reason = `at 10.0.0.2 on ${protocol.toUpperCase()} port ${port}; open it in the firewalls`;
      assert.match(await refusalOf(n2, ...privately), new RegExp(reason));
    }
    assert.match(await n1.ok("node", "join-token", "create"), /,198\.51\.100\.1:7946\n/, "n1 is still alone");
  });

  await step(t, "one of the tunnel or the mirrors is a warning", async () => {
    await drop(n2, "udp dport 7947", "tcp dport 7700-7899");
    await n2.run();
    assert.match(await Deno.readTextFile(n2.logFile), /warn .* UDP port 7947[^]*warn .* TCP ports 7700-7899/);
    await drop(n2);
  });

  await step(t, "the first node has learned its address", async () => {
    assert.match(await n1.ok("node", "join-token", "create"), /@10\.0\.0\.1:7946\n/);
    const certificate = () => new X509Certificate(Deno.readTextFileSync(`${n1.dataDir}/${API_CERT_FILE}`));
    await until("its certificate has it", () => certificate().checkIP("10.0.0.1") !== undefined);
  });

  await step(t, "a join at the public address leads to the private network", async () => {
    n3.flags = ["--join", at(await joinAddress(n2), "198.51.100.2")];
    await n3.run();
    await untilListed([n2, n3], ["10.0.0.1:7946", "10.0.0.2:7946", "10.0.0.3:7946"]);
  });

  await step(t, "the addresses last through restarts, and follow DHCP", async () => {
    for (const agent of [n1, n2]) await agent.end("SIGTERM");
    const change = async (from: number, to: number) => {
      await n2.host.run(
        "sh",
        "-ec",
        `ip address add 10.0.0.${to}/32 dev eth1; ip address delete 10.0.0.${from}/32 dev eth1`,
      );
    };
    await change(2, 12);
    for (const agent of [n1, n2]) await agent.run();
    await untilListed([n2, n3], ["10.0.0.12:7946", "10.0.0.1:7946", "10.0.0.3:7946"]);
    await change(12, 22);
    await untilListed([n2, n3], ["10.0.0.1:7946", "10.0.0.22:7946", "10.0.0.3:7946"]);
  });
});

Deno.test("behind NAT, a refused join names the flag that helps", { ignore }, async () => {
  await using stack = new AsyncDisposableStack();
  const [n1, n2] = await agentsIn(LAYOUTS.nat, stack);
  await n1.run();
  const join = ["--join", at(await joinAddress(n1), "198.51.100.1")];
  const flagIn = (log: string) => /--advertise-addr [\d.:]+/.exec(log)![0].split(" ");
  const first = await refusalOf(n2, ...join);
  assert.match(first, /announces the address 172\.31\.1\.1:7946, which this machine cannot reach/);
  await n1.end("SIGTERM");
  n1.flags = flagIn(first);
  await n1.run();
  const second = await refusalOf(n2, ...join);
  assert.match(second, /cannot reach this node at 172\.31\.2\.2 .* sees this machine as 198\.51\.100\.2/);
  n2.flags = [...join, ...flagIn(second)];
  await n2.run();
  await untilListed([n1, n2], ["198.51.100.1:7946", "198.51.100.2:7946"]);
});

Deno.test("a machine with IPv6 disabled joins one that has both versions", { ignore }, async () => {
  await using stack = new AsyncDisposableStack();
  const [n1, n2] = await agentsIn(LAYOUTS.home, stack);
  await n2.host.run(
    "sysctl",
    "-w",
    "net.ipv6.conf.all.disable_ipv6=1",
    "net.ipv6.conf.default.disable_ipv6=1",
  );
  await n1.run();
  assert.match(
    await n1.ok("node", "join-token", "create"),
    /--join 'hcj_\S+@192\.168\.1\.1:7946,\[2001:db8:1::1\]:7946'\n/,
  );
  n2.flags = ["--join", await joinAddress(n1)];
  await n2.run();
  await untilListed([n1, n2], ["192.168.1.1:7946", "192.168.1.2:7946"]);
});

Deno.test(
  "machines with temporary addresses use VXLAN, mirrors and backups over IPv6",
  { ignore },
  async () => {
    await using stack = new AsyncDisposableStack();
    const machine = `sysctl -qw net.ipv6.conf.eth0.use_tempaddr=2
    ${LAYOUTS.home.machine.replace("::$n/64 dev eth0", "$& mngtmpaddr")}`;
    const [n1, n2, n3] = await agentsIn({ ...LAYOUTS.home, machine }, stack);
    assert.doesNotMatch(
      (await n2.host.run("ip", "route", "get", "2001:db8:1::1")).stdout,
      /src 2001:db8:1::2 /,
    );
    n1.flags = ["--tunnel", "vxlan"];
    await n1.run();
    n2.flags = [...n1.flags, "--join", at(await joinAddress(n1), "[2001:db8:1::1]")];
    await n2.run();
    // This join leads to IPv6 too.
    n3.flags = [...n1.flags, "--join", at(await joinAddress(n1), "192.168.1.1")];
    await n3.run();
    await untilListed([n1, n2, n3], [1, 2, 3].map((n) => `[2001:db8:1::${n}]:7946`));
    assert.match((await n2.host.run("ip", "link", "show", TUNNEL_INTERFACE)).stdout, /mtu 1430 /);

    await n1.load(busyboxImage(), "test/web:1");
    await Deno.writeTextFile(`${n1.dir}/compose.yaml`, COMPOSE);
    await n1.ok("up", "--yes", "-p", "shop", "-f", `${n1.dir}/compose.yaml`);
    await until("all copies are in sync", async () => {
      const copies = (await volumesOn(n1)).at(0)?.copies ?? [];
      return copies.filter(({ state }) => state === "in sync").length === 3;
    });
    await n2.ok("exec", "-T", "shop/files", "sh", "-c", "echo 1 >/data/file && sync /data/file");
    await n1.ok("backup", "shop");
  },
);
