import assert from "node:assert/strict";
import { TestHost } from "../../../tests/support/host.ts";
import { PortProber } from "../probe/port_prober.ts";
import { adviceFor, blocksOf, clusterPorts, readFirewall, type Site } from "./mod.ts";

const SITE: Site = {
  interfaces: [{ name: "eth0", address: "192.0.2.1" }, { name: "eth0", address: "2001:db8::1" }],
  host: "192.0.2.1",
  gateway: "10.9.0.1",
  workload: "10.9.0.2",
  peers: ["192.0.2.2"],
  remoteWorkloads: [],
  nameServers: [],
  ports: clusterPorts({ gossip: 7946 }),
};

const nft = (chains: string) => `nft 'table inet filter { ${chains.replaceAll("\n", ";")}; }'`;
const input = (rules: string) => `chain input { type filter hook input priority 0; ${rules}; }`;
const USUAL =
  "policy drop; iif lo accept; ct state established,related accept; meta l4proto ipv6-icmp accept";
const DROPS_ALL = "gossip all, hop all, mirrors all, names all";

/** A script that makes a firewall, and what that drops. */
const FIREWALLS: Record<string, [script: string, blocks: string]> = {
  "the usual nftables.conf": [
    nft(`${input(USUAL)}; chain forward { type filter hook forward priority 0; policy drop; }`),
    "gossip all, hop all, mirrors all, names all, outside all, outside6 all",
  ],
  "sets, maps, jumps and a final reject": [
    nft(`set open { type inet_service; flags interval; elements = { 7700-7899 }; }
      set banned { type ipv4_addr; elements = { 203.0.113.9 }; }
      chain wan { tcp dport @open accept; meta l4proto . th dport { tcp . 7946 } accept; }
      ${
        input(
          `ct state vmap { established : accept, invalid : drop }; ip saddr @banned drop; meta l4proto ipv6-icmp accept
        iifname vmap { "eth0" : jump wan }; iifname "hc-*" accept; limit rate 1/second log; reject`,
        )
      }`),
    "hop all",
  ],
  "rules for some addresses": [
    nft(input(`${USUAL}; iifname != "eth0" accept; ip saddr 192.0.2.0/24 tcp dport != 7947 accept
      ip saddr 198.51.100.1 accept`)),
    "hop some",
  ],
  "a part of the mirrors' range": [nft(input("tcp dport 7800-7899 drop")), "mirrors all"],
  "a rule that is not understood": [nft(input("tcp dport 7946 meta mark 0 drop")), "gossip possible"],
  "a table that is switched off": [nft(`flags dormant; ${input("policy drop")}`), ""],
  "iptables with extensions": [
    `iptables-nft -N own; iptables-nft -P INPUT DROP; iptables-nft -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT
     iptables-nft -A INPUT ! -i hc-+ -m addrtype --dst-type LOCAL -g own
     iptables-nft -A own -p tcp -m multiport --dports 7946,7700:7899 -m comment --comment "not -j DROP" -j ACCEPT`,
    "hop all, names all",
  ],
  "the legacy iptables": [
    "iptables-legacy -A INPUT -p tcp -m state --state NEW -j REJECT; ip6tables-legacy -P FORWARD DROP",
    `${DROPS_ALL}, outside6 all`,
  ],
  "a chain before routing": ["iptables-nft -t raw -A PREROUTING -p tcp --dport 7947 -j DROP", "hop all"],
};

Deno.test("the blocks of a firewall are what the kernel drops, and the commands end them", async (t) => {
  await using node = await TestHost.create();
  await using peer = await TestHost.create();
  await using workload = await TestHost.create();
  const sh = (host: TestHost, script: string) => host.run("sh", "-ec", script);
  const up = (name: string, ipv4: string, ipv6: string) =>
    `ip address add ${ipv4}/24 dev ${name}; ip address add ${ipv6}/64 dev ${name} nodad; ip link set ${name} up`;
  await sh(
    node,
    `sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0
     ip link add eth0 type veth peer name eth0 netns ${peer.name}; ${up("eth0", "192.0.2.1", "2001:db8::1")}
     ip link add hc-v1 type veth peer name eth0 netns ${workload.name}; ${
       up("hc-v1", "10.9.0.1", "fd00::1")
     }`,
  );
  for (
    const [host, ipv4, ipv6] of [[peer, "192.0.2.", "2001:db8::"], [workload, "10.9.0.", "fd00::"]] as const
  ) {
    const routes = `ip route add default via ${ipv4}1; ip route add default via ${ipv6}1`;
    await sh(host, `${up("eth0", `${ipv4}2`, `${ipv6}2`)}; ${routes}`);
  }
  const prober = new PortProber();
  using listeners = new DisposableStack();
  const probes = ([
    ["gossip", peer, node, "192.0.2.1", 7946],
    ["hop", peer, node, "192.0.2.1", 7947],
    ["mirrors", peer, node, "192.0.2.1", 7899],
    ["names", workload, node, "10.9.0.1", 53],
    ["outside", workload, peer, "192.0.2.2", 80],
    ["outside6", workload, peer, "2001:db8::2", 80],
  ] as const).map(([name, from, to, host, port]) => {
    listeners.use(prober.within(to.netnsPath, () => Deno.listen({ hostname: host, port })));
    return {
      name,
      send: (timeoutMs?: number) => prober.probe({ host, port }, { netnsPath: from.netnsPath, timeoutMs }),
    };
  });
  const dropped = async (expected: string[]) => {
    const states = await Promise.all(
      probes.map(({ name, send }) => send(expected.includes(name) ? 60 : 60_000)),
    );
    return probes.filter((_, at) => states[at] !== "open").map(({ name }) => name);
  };
  const read = async (isQuick = false) =>
    blocksOf(await readFirewall({ run: node.runCommand, isQuick }), SITE);

  for (const [name, [script, expected]] of Object.entries(FIREWALLS)) {
    await t.step(name, async () => {
      await sh(node, `nft flush ruleset; iptables-legacy -F; ip6tables-legacy -P FORWARD ACCEPT; ${script}`);
      const blocks = await read();
      const found = blocks.filter(({ protocol, need }) =>
        protocol === "tcp" && probes.some(({ name }) => name === need)
      )
        .flatMap(({ need, family, certainty }) => {
          const names = need !== "outside" || family === "ip"
            ? [need]
            : family === "ip6"
            ? ["outside6"]
            : [need, "outside6"];
          return names.map((name) => `${name} ${certainty}`);
        });
      assert.equal([...new Set(found)].sort().join(", "), expected);
      const names = expected.split(", ").filter(Boolean).map((each) => each.split(" ")[0]);
      assert.deepEqual(await dropped(names), names);
      await sh(node, adviceFor(blocks).flatMap(({ commands }) => commands).join("\n"));
      assert.deepEqual(await dropped([]), []);
      assert.deepEqual(
        [await read(), await read(true).then((all) => all.filter(({ certainty }) => certainty === "all"))],
        [[], []],
      );
    });
  }
});
