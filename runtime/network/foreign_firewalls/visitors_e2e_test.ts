import assert from "node:assert/strict";
import { TestHost } from "../../../tests/support/host.ts";
import { PortProber } from "../probe/port_prober.ts";
import { PUBLISHED_BIT } from "../tables.ts";
import { adviceFor, blocksOf, comparePublishedPort, readFirewall, type Site } from "./mod.ts";
import { parseIptables } from "./iptables_listing.ts";
import { isForVisitors } from "./visitors.ts";

const PORT = { protocol: "tcp", port: 8080, lastPort: 8080 };
const SITE: Site = {
  interfaces: [
    { name: "eth0", address: "192.168.7.5", cidr: "192.168.7.5/24" },
    { name: "tailscale0", address: "100.64.0.5", cidr: "100.64.0.5/32" },
  ],
  peers: [],
  remoteWorkloads: [],
  nameServers: [],
  ports: [{ need: "published", ...PORT }],
};

const input = (
  rules: string,
) => `nft 'table inet filter { set home { type ipv4_addr; flags interval; elements = { 192.168.7.0/24 }; }
     chain input { type filter hook input priority 0; ${rules}; }; }'`;
const IPTABLES_DROPS = "iptables-nft -P INPUT DROP; iptables-nft -A INPUT";

/** A script that makes a firewall, and the visitors whom it drops. */
const FIREWALLS: Record<string, [script: string, dropped: string[]]> = {
  "open to all": [input("policy drop; tcp dport 8080 accept"), []],
  "open to a set with the LAN": [input("policy drop; ip saddr @home accept"), ["internet"]],
  "closed to the LAN": [input("ip saddr 192.168.0.0/16 tcp dport 8080 drop"), ["lan"]],
  "open to the LAN and a VPN": [
    `${IPTABLES_DROPS} -s 192.168.7.0/24 -j ACCEPT; iptables-nft -A INPUT -i tailscale0 -j ACCEPT`,
    ["internet"],
  ],
  "open to a VPN": [`${IPTABLES_DROPS} -i tailscale0 -j ACCEPT`, ["internet", "lan"]],
  "closed to one address": ["iptables-nft -A INPUT -s 198.51.100.66 -j DROP", []],
};

/** A node behind a router. The router is also the visitor from the LAN, and the visitor from the internet is behind it. */
async function setUp() {
  await using stack = new AsyncDisposableStack();
  const node = stack.use(await TestHost.create());
  const router = stack.use(await TestHost.create());
  const outside = stack.use(await TestHost.create());
  await sh(
    node,
    `ip link add eth0 up type veth peer name eth0 netns ${router.name}; ip address add 192.168.7.5/24 dev eth0
     ip route add default via 192.168.7.1`,
  );
  await sh(
    router,
    "ip address add 192.168.7.1/24 dev eth0; ip link set eth0 up; sysctl -qw net.ipv4.ip_forward=1",
  );
  await outside.connect(router, { address: "198.51.100.7", peerAddress: "198.51.100.1" });
  const prober = new PortProber();
  stack.use(prober.within(node.netnsPath, () => Deno.listen({ port: PORT.port })));
  /** Returns the visitors who cannot connect. Waits long only for those who are expected to pass. */
  const dropped = async (expected: readonly string[]) => {
    const visitors = Object.entries({ internet: outside, lan: router });
    const states = await Promise.all(
      visitors.map(([origin, { netnsPath }]) =>
        prober.probe(
          { host: "192.168.7.5", port: PORT.port },
          { netnsPath, timeoutMs: expected.includes(origin) ? 60 : 60_000 },
        )
      ),
    );
    return visitors.filter((_, at) => states[at] !== "open").map(([origin]) => origin);
  };
  return Object.assign(stack.move(), { node, prober, dropped });
}

function sh(host: TestHost, script: string): Promise<unknown> {
  return host.run("sh", "-ec", script);
}

Deno.test("the visitors whom a firewall drops are named, and the commands admit them", async (t) => {
  await using lab = await setUp();
  const { node, dropped } = lab;
  const read = async () =>
    blocksOf(await readFirewall({ run: node.runCommand }), SITE)
      .filter(({ need }) => need === "internet" || need === "lan");
  for (const [name, [script, expected]] of Object.entries(FIREWALLS)) {
    await t.step(name, async () => {
      await sh(node, `nft flush ruleset; ${script}`);
      const blocks = await read();
      assert.deepEqual(blocks.map(({ need }) => need), expected);
      assert.deepEqual(await dropped(expected), expected);
      await sh(node, adviceFor(blocks).flatMap(({ commands }) => commands).join("\n"));
      assert.deepEqual([await dropped([]), await read()], [[], []]);
    });
  }
});

/** The rules with which Docker publishes port 80 of a container as 8080, and the agent's rule for its own published ports. */
const DOCKER = `iptables-nft -t nat -A PREROUTING -p tcp --dport 8080 -j DNAT --to-destination 172.18.0.2:80
  iptables-nft -N DOCKER-USER; iptables-nft -P FORWARD DROP; iptables-nft -A FORWARD -j DOCKER-USER
  iptables-nft -A FORWARD -m connmark --mark ${PUBLISHED_BIT}/${PUBLISHED_BIT} -j ACCEPT
  iptables-nft -A FORWARD -i br-1 -j ACCEPT; iptables-nft -A FORWARD -d 172.18.0.2 -o br-1 -p tcp --dport 80 -j ACCEPT`;
const FROM_INTERNET = "iptables-nft -A DOCKER-USER -i eth0 ! -s 192.168.0.0/16 -p tcp";

/** A script that makes a firewall beside Docker, and the visitors whom it drops with Docker and without. */
const MIGRATIONS: Record<string, [script: string, before: string[], after: string[]]> = {
  "Docker bypasses the input chain": [`${IPTABLES_DROPS} -s 192.168.7.0/24 -j ACCEPT`, [], ["internet"]],
  "both paths are closed": [
    `${IPTABLES_DROPS} -s 192.168.7.0/24 -j ACCEPT; ${FROM_INTERNET} --syn -d 172.16.0.0/12 -j DROP`,
    ["internet"],
    ["internet"],
  ],
  "only DOCKER-USER protects the port": [
    `${FROM_INTERNET} -m conntrack --ctorigdstport 8080 --ctdir ORIGINAL -j DROP`,
    ["internet"],
    [],
  ],
  "nftables forwards what is translated": [
    `${
      input("policy drop")
    }; nft 'table inet filter { chain forward { type filter hook forward priority 0; policy drop;
       ct status dnat accept; }; }'`,
    [],
    ["internet", "lan"],
  ],
};

Deno.test("the comparison with Docker names the visitors whom the kernel treats differently", async (t) => {
  await using lab = await setUp();
  await using container = await TestHost.create();
  const { node, prober, dropped } = lab;
  await sh(
    node,
    `ip link add br-1 up type veth peer name eth0 netns ${container.name}; ip address add 172.18.0.1/16 dev br-1
     sysctl -qw net.ipv4.ip_forward=1`,
  );
  await sh(
    container,
    "ip address add 172.18.0.2/16 dev eth0; ip link set eth0 up; ip route add default via 172.18.0.1",
  );
  using _server = prober.within(container.netnsPath, () => Deno.listen({ port: 80 }));
  const link = { bridge: "br-1", address: "172.18.0.2" };
  for (const [name, [script, before, after]] of Object.entries(MIGRATIONS)) {
    await t.step(name, async () => {
      await sh(node, `nft flush ruleset; ${DOCKER}; ${script}`);
      assert.deepEqual(await dropped(before), before);
      const firewall = await readFirewall({ run: node.runCommand });
      const { closed, opened } = comparePublishedPort(
        { ...PORT, containerPort: 80, link },
        { ...SITE, firewall, workload: "10.48.0.2" },
      );
      await sh(node, "iptables-nft -t nat -F");
      assert.deepEqual(await dropped(after), after);
      assert.deepEqual(closed.map(({ need }) => need), after.filter((origin) => !before.includes(origin)));
      assert.deepEqual(
        opened.map(({ origin }) => origin),
        before.filter((origin) => !after.includes(origin)),
      );
    });
  }
});

Deno.test("rules for Docker that drop forwarded visitors are named for workloads too", () => {
  const blocksWith = (rule: string) => {
    const listing = `*filter\n:FORWARD ACCEPT [0:0]\n-A FORWARD ${rule} -j DROP\nCOMMIT\n`;
    const chains = parseIptables(listing, { tool: "iptables-nft", family: "ip" });
    return adviceFor(
      blocksOf({ chains, nftablesConf: "", uplinks: ["eth0"] }, { ...SITE, workload: "10.48.0.2" }).filter(
        isForVisitors,
      ),
    ).map(({ what }) => what);
  };
  const named = ["TCP port 8080 (published, for visitors from the internet)"];
  assert.deepEqual(
    blocksWith("! -s 192.168.0.0/16 -d 10.0.0.0/8 -p tcp -m tcp --tcp-flags FIN,SYN,RST,ACK SYN"),
    named,
  );
  assert.deepEqual(
    blocksWith("! -s 192.168.0.0/16 -i eth0 -m conntrack --ctorigdstport 8080 --ctdir ORIGINAL"),
    named,
  );
  assert.deepEqual(blocksWith("! -s 192.168.0.0/16 -d 172.16.0.0/12"), []);
});
