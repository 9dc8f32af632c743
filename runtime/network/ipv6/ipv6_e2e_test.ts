import assert from "node:assert/strict";
import { TestHost } from "../../../tests/support/host.ts";
import { until } from "../../../tests/support/until.ts";
import { runCommand } from "../../lib/command.ts";
import { removeSubnet } from "../../machine/host_leftovers.ts";
import { IPV6_GATEWAY, ipv6Of, nat64Of } from "./addresses.ts";
import type { NetworkRules } from "../../contract/network_rules.ts";
import {
  assertCutOff,
  assertReaches,
  METADATA,
  NODE_IPV6,
  OUTSIDE,
  OUTSIDE_IPV6,
  Site,
  SUBNET,
} from "../testing.ts";

/** Further addresses of the machine outside. */
const FAR = "2001:db8:99::1",
  OTHER_NODE = "2001:db8:98::1",
  FAR_IPV4 = "198.51.100.1",
  OTHER_NODE_IPV4 = "198.51.100.2";
const METADATA_IPV6 = ["fd00:ec2::254", "fd20:ce::254"];
const [PROXY, ALLOWED, GOSSIP, MIRROR] = [8443, 9100, 7946, 7700];

/** Answers HTTP requests at the ports of its arguments with the client's address. */
const SERVER = `
import socket, sys, threading
def answer(c, peer):
    if c.recv(999): c.send(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + peer[0].encode())
    c.close()
def serve(s):
    while True: threading.Thread(target=answer, args=s.accept()).start()
for port in sys.argv[1:]:
    threading.Thread(target=serve, args=[socket.create_server(("", int(port)), family=socket.AF_INET6, dualstack_ipv6=True)]).start()
print("up", flush=True)
`;
/** Sends a router advertisement from the interface in its argument, with the prefix 2001:db8:91::/64 for addresses. */
const ADVERTISE = `
import socket, struct, sys
s = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
s.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
s.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
prefix = struct.pack("!BBBBIII", 3, 4, 64, 0xc0, 3600, 3600, 0) + socket.inet_pton(socket.AF_INET6, "2001:db8:91::")
s.sendto(struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0) + prefix, ("ff02::1", 0, 0, socket.if_nametoindex(sys.argv[1])))
`;

type Netns = { netnsPath: string };

async function serve(stack: AsyncDisposableStack, { netnsPath }: Netns, ...ports: number[]): Promise<void> {
  const args = [`--net=${netnsPath}`, "python3", "-Ic", SERVER, ...ports.map(String)];
  const reader = stack.use(new Deno.Command("nsenter", { args, stdout: "piped" }).spawn()).stdout.getReader();
  assert.equal((await reader.read()).done, false);
  await reader.cancel();
}

async function sh({ netnsPath }: Netns, script: string, ...more: string[]): Promise<string> {
  const args = [`--net=${netnsPath}`, "sh", "-ec", script, ...more];
  const { code, stdout, stderr } = await runCommand({ program: "nsenter", args, timeoutMs: 60_000 });
  assert.equal(code, 0, stderr);
  return stdout.trim();
}

type Target = [address: string, port?: number];
const target = ([address, port]: Target) => ({
  host: address.includes(":") ? `[${address}]` : address,
  port,
  what: `${address} ${port}`,
});
const reaches = (from: Netns, ...all: Target[]) =>
  Promise.all(all.map((to) => assertReaches(from.netnsPath, target(to))));
const isCutOff = (from: Netns, ...all: Target[]) =>
  Promise.all(all.map((to) => assertCutOff(from.netnsPath, target(to))));

/** Asserts that each of several connections is refused at its first packet, before which the kernel would send at most a few ICMP errors. */
async function isRefused(from: Netns, address: string): Promise<void> {
  const script = `import socket
for _ in range(20):
    s = socket.socket(socket.AF_INET6 if ":" in "${address}" else socket.AF_INET); s.settimeout(20)
    try: s.connect(("${address}", 8080))
    except ConnectionRefusedError: continue
    raise Exception("connected")`;
  await sh(from, `python3 -Ic "$0"`, script);
}

Deno.test("containers have IPv6 under the same isolation as IPv4", async (t) => {
  await using site = await Site.create();
  await using stack = new AsyncDisposableStack();
  const { host, outside } = site, networks = site.networks();
  const translated = [FAR_IPV4, OTHER_NODE_IPV4, METADATA, "168.63.129.16", "10.91.0.1"].map(nat64Of);
  const addresses = [FAR, OTHER_NODE, FAR_IPV4, ...METADATA_IPV6, ...translated];
  await sh(outside, addresses.map((address) => `ip address add ${address} dev lo`).join("; "));
  await networks.host.ensureHost();
  const early = await networks.attachments.attach(site.id("early"));

  await t.step("a node without a route to the IPv6 internet gives them none", async () => {
    assert.equal(await sh(early, "ip -6 route show default; ip -6 address show scope global"), "");
    assert.equal(
      await sh(host, "cat /proc/sys/net/ipv6/conf/all/forwarding; ip6tables -S | grep hc- || true"),
      "0",
    );
  });

  await site.addIpv6();
  await t.step("nor does one on which IPv6 is turned off for new interfaces", async () => {
    await sh(host, "sysctl -qw net.ipv6.conf.default.disable_ipv6=1");
    await networks.host.ensureHost();
    assert.equal(
      await sh(await networks.attachments.attach(site.id("without")), "ip -6 route show default"),
      "",
    );
    assert.equal(await sh(host, "sysctl -n net.ipv6.conf.all.forwarding"), "0");
    await sh(host, "sysctl -qw net.ipv6.conf.default.disable_ipv6=0");
  });

  await sh(
    host,
    "for chain in INPUT FORWARD; do ip6tables -P $chain DROP; done; ip6tables -A INPUT -i up+ -j ACCEPT",
  );
  assert.equal(await networks.host.ensureHost(), false);
  const a = await networks.attachments.attach(site.id("a"));
  const veth = /dev (\S+)/.exec(await sh(host, `ip route get ${a.address}`))![1];
  await Promise.all([
    serve(stack, outside, 8080, 8081, 53, GOSSIP, MIRROR),
    serve(stack, host, 8080, PROXY, ALLOWED, MIRROR),
    serve(stack, early, 8080, 8081),
  ]);
  await networks.host.setHostAccess({
    openPorts: [PROXY],
    allowedPorts: [ALLOWED, MIRROR],
    closedPorts: [GOSSIP],
    nodePorts: [MIRROR],
    nodeAddresses: [OTHER_NODE, OTHER_NODE_IPV4],
  });

  await t.step(
    "running and new ones reach the outside under the node's address, despite ip6tables",
    async () => {
      for (const container of [early, a]) {
        assert.equal(
          await sh(container, `curl -sgm 60 http://[${FAR}]:8080`),
          NODE_IPV6,
        );
      }
      await sh(host, "ip6tables -P INPUT ACCEPT");
      await networks.attachments.check(site.id("a"));
      assert.equal(await networks.host.ensureHost(), false);
    },
  );

  await t.step("they reach no closed port, container or metadata address over IPv6", async () => {
    const closed: Target[] = [
      [NODE_IPV6],
      [NODE_IPV6, MIRROR],
      [FAR, GOSSIP],
      [OTHER_NODE, MIRROR],
      [ipv6Of(early.address)],
      ...[...METADATA_IPV6, ...translated.slice(1)].map((address): Target => [address]),
      [translated[0], GOSSIP],
    ];
    await reaches(host, ...closed, [`${IPV6_GATEWAY}%25${veth}`]);
    await reaches(
      a,
      [NODE_IPV6, PROXY],
      [NODE_IPV6, ALLOWED],
      [FAR, MIRROR],
      [OTHER_NODE],
      [METADATA_IPV6[0], 53],
      [translated[0]],
    );
    await isCutOff(a, ...closed, [`${IPV6_GATEWAY}%25eth0`], [`${IPV6_GATEWAY}%25eth0`, PROXY]);
  });

  await t.step("strangers and local users do not reach their IPv6 addresses", async () => {
    await sh(host, "ip6tables -P FORWARD ACCEPT");
    await sh(outside, `ip route add ${ipv6Of(SUBNET)} via ${NODE_IPV6}`);
    await isCutOff(outside, [ipv6Of(early.address)]);
    await reaches(host, [ipv6Of(early.address)]);
    const curl = `curl -sgm 60 http://[${ipv6Of(early.address)}]:8080`;
    assert.equal(await sh(host, `setpriv --reuid 65534 ${curl} || echo $?`), "7");
  });

  await t.step("forged sources, multicast and router advertisements get nowhere", async () => {
    const forged = [ipv6Of(early.address), "2001:db8:66::1", "fe80::66"];
    // Counts what has passed the node's rules, except for the container's own neighbor discovery.
    await sh(
      host,
      `nft 'table ip6 probe { chain in { type filter hook prerouting priority 0; iifname ${veth} udp dport 9 counter; iifname ${veth} icmpv6 type { nd-router-advert, nd-redirect } counter; }; }'`,
    );
    await sh(
      a,
      forged.map((address) => `ip address add ${address}/128 dev eth0 nodad preferred_lft 0`).join("; "),
    );
    const script = `${ADVERTISE}
link = socket.if_nametoindex("eth0")
s.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, 255)
s.sendto(bytes([137]) + bytes(39), ("${IPV6_GATEWAY}", 0, 0, link))
for source, to in [(each, "${FAR}") for each in ${JSON.stringify(forged)}] + [("${
  ipv6Of(a.address)
}", "ff02::1")]:
    s = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM); s.bind((source, 0, 0, link)); s.sendto(b"x", (to, 9, 0, link))`;
    const passed = async () => {
      await sh(a, `python3 -Ic "$0" eth0`, script);
      return (await sh(host, "nft list table ip6 probe")).match(/(?<=packets )\d+/g)!.map(Number);
    };
    assert.deepEqual(await passed(), [0, 0]);
    await sh(host, "nft delete table inet hypercore_192_168_127_0_24");
    assert.deepEqual(await passed(), [forged.length + 1, 2]);
    assert.equal(await sh(host, `ip -6 route show default dev ${veth}`), "");
    await sh(a, forged.map((address) => `ip address delete ${address}/128 dev eth0`).join("; "));
  });

  await t.step("flushed rules for IPv6 are restored", async () => {
    await sh(host, "nft flush ruleset; ip6tables -P FORWARD DROP");
    assert.equal(await networks.host.ensureHost(), true);
    await reaches(a, [FAR]);
    await isCutOff(a, [NODE_IPV6], [OTHER_NODE, MIRROR]);
  });

  await t.step("a failure of ip6tables keeps no rules for IPv4 from being restored", async () => {
    await sh(host, "iptables -F FORWARD; nft add rule ip6 filter FORWARD ct label 1 ct zone 1 accept");
    await assert.rejects(networks.host.ensureHost(), /ip6tables/);
    assert.match(await sh(host, "iptables -S FORWARD"), /ACCEPT\n-A FORWARD/);
    await sh(host, "nft flush chain ip6 filter FORWARD");
    await networks.host.ensureHost();
  });

  await t.step("their IPv6 connections get no mark by which the loop of ports is routed", async () => {
    await networks.host.setPrivateNetworks({ networks: [], views: [] });
    await reaches(a, [FAR, 8081]);
    assert.match(await sh(host, `conntrack -L -d ${FAR} -p tcp --dport 8081`), / mark=0 /);
  });

  await t.step("egress rules, internal networks and ingress_ports apply to IPv6", async () => {
    const set = (rules?: NetworkRules) => networks.attachments.setRules(site.id("a"), rules);
    await set({ egress: [{ cidr: "0.0.0.0/0", protocol: "any" }] });
    await reaches(a, [OUTSIDE], [translated[0]]);
    await isRefused(a, FAR);
    await set({ egress: [], egressIpv6: [{ cidr: "::/0", protocol: "any" }] });
    await reaches(a, [FAR]);
    await isCutOff(a, [OUTSIDE], [translated[0]], [METADATA_IPV6[0]]);
    const ports = [{ from: 8081, to: 8081 }];
    await set({
      egress: [],
      egressIpv6: [
        { cidr: "2001:db8:99::/48", protocol: "tcp", ports },
        { cidr: `${FAR}/128`, protocol: "icmp" },
      ],
    });
    await reaches(a, [FAR, 8081]);
    await sh(a, `busybox ping -c 1 -W 60 ${FAR}`);
    await isCutOff(a, [FAR], [OUTSIDE_IPV6, 8081], [NODE_IPV6, PROXY]);
    await networks.attachments.check(site.id("a"));
    await set({ isInternal: true });
    await isCutOff(a, [FAR], [translated[0]], [NODE_IPV6, PROXY]);
    await set();
    await networks.attachments.setRules(site.id("early"), { ingressPorts: ports });
    await sh(host, "ip neighbour flush all");
    await reaches(host, [ipv6Of(early.address), 8081]);
    await isCutOff(host, [ipv6Of(early.address)]);
  });

  await t.step("the limit of connections counts both IP versions together", async () => {
    const limited = await networks.attachments.attach(site.id("limited"), { connectionsLimit: 2 });
    const script = `import socket
held = [socket.create_connection((host, 8080), 60) for host in ("${OUTSIDE}", "${FAR}")]
for host in ("${OUTSIDE}", "${FAR}"):
    try: socket.create_connection((host, 8080), 0.3); print("connected")
    except TimeoutError: pass`;
    assert.equal(await sh(limited, `python3 -Ic "$0"`, script), "");
    await networks.attachments.check(site.id("limited"));
    const flows = () => sh(host, `conntrack -L -s ${ipv6Of(limited.address)}`);
    assert.notEqual(await flows(), "");
    await networks.attachments.detach(site.id("limited"));
    assert.equal(await flows(), "", "the next container with this address inherits no connection");
  });

  await t.step("servers are told the smaller packet size of the uplink", async () => {
    await sh(host, `ip link set ${site.uplink.interface} mtu 1400`);
    await sh(
      outside,
      "nft 'table ip6 probe { chain in { type filter hook input priority 0; tcp option maxseg size 1340 counter; }; }'",
    );
    await reaches(a, [FAR]);
    assert.match(await sh(outside, "nft list ruleset"), /counter packets [1-9]/);
  });

  await t.step("an IP version for which the node has no route fails at once", async () => {
    await reaches(a, [FAR_IPV4]);
    await sh(host, "ip -4 route delete default");
    await isRefused(a, FAR_IPV4);
    await reaches(a, [FAR], [OUTSIDE]);
    await sh(host, "ip -6 route delete default");
    await isRefused(a, FAR);
  });
});

Deno.test("a node that forwards IPv6 keeps its advertised route, and routes no stranger", async (t) => {
  await using site = await Site.create();
  await using lan = await TestHost.create();
  await using stack = new AsyncDisposableStack();
  const { host, outside, uplink } = site, PRIVATE = "fd92::2";
  const link = await host.connect(lan, { address: "10.92.0.1", peerAddress: "10.92.0.2", isDefault: false });
  await host.addIpv6(lan, { ...link, address: "fd92::1", peerAddress: PRIVATE, isDefault: false });
  await host.addIpv6(outside, { ...uplink, address: NODE_IPV6, peerAddress: OUTSIDE_IPV6, isDefault: false });
  await sh(lan, "ip route add ::/0 via fd92::1");
  // A router, which has the same link-local address as the node's ends of its links.
  await sh(
    host,
    `ip address flush dev ${uplink.interface} to fe80::/64; ip address add fe80::3/64 dev ${uplink.interface} nodad`,
  );
  await sh(
    outside,
    `sysctl -qw net.ipv6.conf.all.forwarding=1; ip address flush dev ${uplink.peerInterface} to fe80::/64
    ip address add ${IPV6_GATEWAY}/64 dev ${uplink.peerInterface} nodad`,
  );
  await sh(outside, `ip address add ${FAR} dev lo; ip route add ::/0 via ${NODE_IPV6}`);
  await Promise.all([serve(stack, lan, 8080), serve(stack, outside, 8080)]);
  const route = () => sh(host, "ip -6 route show default proto ra");
  const advertise = () =>
    until("the node has the advertised route", async () => {
      await sh(outside, `python3 -Ic "$0" ${uplink.peerInterface}`, ADVERTISE);
      return await route() !== "";
    });
  const settings = () => sh(host, "cd /proc/sys/net/ipv6/conf; grep . [!h]*/accept_ra [!h]*/forwarding");
  await sh(host, `sysctl -qw net/ipv6/conf/${link.interface}/forwarding=1`);
  const before = await settings();
  await advertise();
  const networks = site.networks();
  await networks.host.ensureHost();
  const container = await networks.attachments.attach(site.id("a"));

  await t.step("only all/forwarding changes, and later advertisements count", async () => {
    assert.notEqual(await route(), "");
    assert.equal(await settings(), before.replace("all/forwarding:0", "all/forwarding:1"));
    await sh(host, "ip -6 route delete default");
    await advertise();
    await reaches(container, [FAR], [PRIVATE]);
  });

  await t.step("a stranger is not routed over IPv6, also after a flush and new data", async () => {
    await sh(host, "nft flush ruleset");
    await reaches(outside, [PRIVATE]);
    await site.networks().host.ensureHost();
    await Deno.remove(`${site.dir}/network/ipv6.json`);
    await site.networks().host.ensureHost();
    await Promise.all([isCutOff(outside, [PRIVATE]), isCutOff(lan, [FAR])]);
  });

  await t.step("a stranger with a container's IPv6 address is not masqueraded into the LAN", async () => {
    await sh(
      lan,
      "nft 'table ip6 probe { chain in { type filter hook input priority 0; tcp dport 9 counter; }; }'",
    );
    const count = () => sh(lan, "nft list ruleset");
    await isCutOff(container, [PRIVATE, 9]);
    const counted = await count(), forged = ipv6Of("192.168.127.99");
    assert.match(counted, /packets [1-9]/);
    await sh(
      outside,
      `ip address add ${forged} dev lo; curl -sgm 0.3 --interface ${forged} http://[${PRIVATE}]:9 || ip address delete ${forged} dev lo`,
    );
    assert.equal(await count(), counted);
  });

  await t.step("uninstall restores the settings, and keeps the route", async () => {
    await removeSubnet({
      dataDir: site.dir,
      subnet: SUBNET,
      run: host.runCommand,
      writeSysctl: host.writeSysctl,
    });
    assert.equal(await settings(), before);
    assert.notEqual(await route(), "");
    assert.doesNotMatch(await sh(host, "nft list tables; ip6tables-save; ip -6 rule"), /hypercore|hc-|fd3c/);
  });

  await t.step("a machine that becomes an IPv6 router is one, also after uninstall", async () => {
    const next = site.networks();
    await next.host.ensureHost();
    await sh(host, "sysctl -qw net.ipv6.conf.all.forwarding=1");
    await next.host.ensureHost();
    await reaches(outside, [PRIVATE]);
    await removeSubnet({
      dataDir: site.dir,
      subnet: SUBNET,
      run: host.runCommand,
      writeSysctl: host.writeSysctl,
    });
    await reaches(outside, [PRIVATE]);
  });
});
