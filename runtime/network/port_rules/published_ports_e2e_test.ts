import assert from "node:assert/strict";
import { TestHost } from "../../../tests/support/host.ts";
import { until } from "../../../tests/support/until.ts";
import { portLoopNames, TUNNEL_INTERFACE } from "../interface_names.ts";
import { LOOP_TABLE } from "../policy/rules.ts";
import { SNAT_ADDRESS } from "../../access/private_address.ts";
import type { ForwardedPort, Ipv6Port } from "./published_ports.ts";
import { NODE_IPV6, OUTSIDE, OUTSIDE_IPV6, Site } from "../testing.ts";

const NODE = "10.91.0.1", GATEWAY = "192.168.127.1";
/** Timeouts for answers that must come, and for those that must not, seconds. */
const PATIENT_S = 20, BRIEF_S = 0.5;

/** Answers on TCP and UDP ports 80 and 81 with its name, the port and the client's address, padded to the request's size. With a second argument, also over IPv6. */
const SERVER = `
import select, socket, sys
family = socket.AF_INET6 if sys.argv[2:] else socket.AF_INET
tcp = [socket.create_server(("", port), family=family, dualstack_ipv6=bool(sys.argv[2:])) for port in (80, 81)]
udp = [socket.socket(family, socket.SOCK_DGRAM) for _ in tcp]
for index, each in enumerate(udp): each.bind(("", 80 + index))
print("up", flush=True)
connections = []
while True:
    for s in select.select(tcp + udp + connections, [], [])[0]:
        if s in tcp: connections.append(s.accept()[0]); continue
        try: data, peer = s.recvfrom(65535)
        except ConnectionResetError: data = b""
        if not data: connections.remove(s); continue
        peer = peer or s.getpeername()
        s.sendto(f"{sys.argv[1]}:{s.getsockname()[1]} {peer[0]}".encode().ljust(len(data)), peer)
`;
/** Sends one request per line of its input, and prints the answer. Requests with the same session use the same socket. */
const CLIENT = `
import json, socket, sys
sessions = {}
for line in sys.stdin:
    host, port, protocol, session, size, seconds = json.loads(line)
    try:
        if session not in sessions:
            s = sessions[session] = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM)
            if protocol == "udp": s.setsockopt(socket.IPPROTO_IP, 10, 5)  # IP_MTU_DISCOVER: routers may fragment
            s.settimeout(seconds)
            if s.connect_ex((host, port)): s.close()  # else its SYN is sent again during a later step
        s = sessions[session]; s.settimeout(seconds); s.send(b"x" * size); print(s.recv(99).decode(), flush=True)
    except OSError: print("", flush=True)
`;

function python(stack: AsyncDisposableStack, netns: string, ...args: string[]) {
  const child = stack.use(
    new Deno.Command("nsenter", {
      args: [`--net=${netns}`, "python3", "-Ic", ...args],
      stdin: "piped",
      stdout: "piped",
    }).spawn(),
  );
  const input = stack.adopt(child.stdin.getWriter(), (writer) => writer.close());
  const lines = child.stdout.pipeThrough(new TextDecoderStream());
  const output = stack.adopt(lines.getReader(), (reader) => reader.cancel());
  return { input, read: async () => (await output.read()).value?.trim() };
}

function client(stack: AsyncDisposableStack, netns: string) {
  const { input, read } = python(stack, netns, CLIENT);
  return async (
    port: number,
    { host = NODE, protocol = "tcp", session = `${crypto.randomUUID()}`, bytes = 1, seconds = PATIENT_S } =
      {},
  ) => {
    await input.write(
      new TextEncoder().encode(`${JSON.stringify([host, port, protocol, session, bytes, seconds])}\n`),
    );
    return await read();
  };
}

const sh = (host: TestHost, script: string) => host.run("sh", "-ec", script);

/** One of the routing rules that wg-quick adds if it has the default route. */
const WG_QUICK_RULE = "table main suppress_prefixlength 0";

/** Drops the packets for an address that arrive on certain interfaces, as wg-quick does for all but its own if it has the default route. */
function guardAddress(host: TestHost, address: string, interfaces: string) {
  const ip = address.includes(":") ? "ip6" : "ip";
  const rule = `iifname "${interfaces}" ${ip} daddr ${address} fib saddr type != local drop`;
  return host.run(
    "nft",
    `table inet guard { chain in { type filter hook prerouting priority raw; ${rule}; }; }`,
  );
}

Deno.test("the kernel forwards published ports", async (t) => {
  await using site = await Site.create();
  await using far = await Site.create();
  await using stack = new AsyncDisposableStack();
  const { host } = site, networks = site.networks(), farNetworks = far.networks({ subnet: "10.48.1.0/24" });
  await host.run("sysctl", "-w", "net.ipv4.conf.all.rp_filter=1");
  await sh(
    host,
    `ip link add ${TUNNEL_INTERFACE} type veth peer name ${TUNNEL_INTERFACE} netns ${far.host.name}`,
  );
  for (
    const [each, own, other] of [
      [host, "192.168.127", "10.48.1"],
      [far.host, "10.48.1", "192.168.127"],
    ] as const
  ) {
    await sh(
      each,
      `ip link set ${TUNNEL_INTERFACE} address 02:00:00:00:00:01 arp off mtu 1420 up
      ip address add ${own}.1/32 dev ${TUNNEL_INTERFACE}; ip route add ${other}.0/24 dev ${TUNNEL_INTERFACE}
      iptables -P FORWARD DROP`,
    );
  }
  await Promise.all([networks.host.ensureHost(), farNetworks.host.ensureHost()]);
  const [a, b, c] = await Promise.all(["a", "b", "c"].map(async (name) => {
    const container = await (name === "c" ? farNetworks : networks).attachments.attach(site.id(name));
    assert.equal(await python(stack, container.netnsPath, SERVER, name).read(), "up");
    return container;
  }));
  const [outside, program, container] = [site.outside, host, a].map(({ netnsPath }) =>
    client(stack, netnsPath)
  );
  const protocols = ["tcp", "udp"] as const, protocol = "udp", seconds = BRIEF_S;
  const usual = { hostPort: 8080, containerPort: 80, count: 1, except: [], targets: [a.address] };
  const publish = (fields: Partial<ForwardedPort> = {}, { ports } = networks.host) =>
    ports.set({ forwarded: protocols.map((protocol) => ({ ...usual, protocol, ...fields })), exposed: [] });
  const exposeTo = (nodeSubnets: string[]) =>
    farNetworks.host.ports.set({
      forwarded: [],
      exposed: protocols.map((protocol) => ({ ...usual, protocol, address: c.address })),
      nodeSubnets,
    });

  await t.step("TCP and UDP share a number, and keep the client's address", async () => {
    await publish();
    assert.equal(await outside(8080), `a:80 ${OUTSIDE}`);
    assert.equal(await outside(8080, { protocol, bytes: 60_000 }), `a:80 ${OUTSIDE}`);
    assert.equal(await program(8080), `a:80 ${NODE}`);
    assert.equal(await container(8080), `a:80 ${GATEWAY}`);
    assert.equal(await container(8080, { protocol, host: GATEWAY }), `a:80 ${GATEWAY}`);
  });

  await t.step("a published port does not open the container's own address", async () => {
    await sh(site.outside, `ip route add ${a.address} via ${NODE}`);
    assert.equal(await outside(80, { host: a.address, seconds }), "");
  });

  await t.step("only the workload of a published port sends from it", async () => {
    const send = `import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(("", 8080))
for port in (9, 10): s.sendto(b"x", ("${OUTSIDE}", port))`;
    for (const { netnsPath, address } of [b, a]) {
      await host.run("nsenter", `--net=${netnsPath}`, "python3", "-c", send);
      const { stdout } = await host.run("conntrack", "-D", "-s", address, "-d", OUTSIDE);
      assert.equal(stdout.match(/dport=8080/g)?.length === 2, address === a.address, stdout);
    }
  });

  await t.step("published ports obey the host's input rules and ingress_ports", async () => {
    await sh(
      host,
      "iptables -P INPUT DROP; iptables -P OUTPUT DROP; iptables -A INPUT -p tcp --dport 80 -j ACCEPT",
    );
    assert.equal(await outside(8080, { seconds }), "");
    await sh(host, `iptables -A INPUT -i up+ -s ${OUTSIDE} -d ${NODE} -p tcp --dport 8080 -j ACCEPT`);
    assert.equal(await outside(8080), `a:80 ${OUTSIDE}`);
    assert.equal(await outside(8080, { protocol, seconds }), "");
    await sh(host, "iptables -P INPUT ACCEPT; iptables -P OUTPUT ACCEPT");
    await host.run(
      "nft",
      "table inet own { chain in { type filter hook input priority filter + 10; policy drop; }; }",
    );
    assert.equal(await outside(8080, { seconds }), "");
    await host.run("nft", "delete table inet own");
    await networks.attachments.setRules(site.id("a"), { ingressPorts: [{ from: 81, to: 81 }] });
    for (const ask of [outside, program]) assert.equal(await ask(8080, { seconds }), "");
    await networks.attachments.setRules(site.id("a"), undefined);
  });

  await t.step("a range is one rule, and replicas take turns", async () => {
    await publish({ count: 1000, targets: [a.address, b.address] });
    assert.deepEqual([await outside(8081), await outside(8081)].sort(), [
      `a:81 ${OUTSIDE}`,
      `b:81 ${OUTSIDE}`,
    ]);
    assert.equal(
      (await host.run("nft", "list", "ruleset")).stdout.match(/dnat to/g)?.length,
      protocols.length,
    );
    await publish({ count: 2 });
    assert.equal(await outside(8081, { protocol }), `a:81 ${OUTSIDE}`);
    await publish({ hostPort: 80, count: 10_000, except: [80] });
    assert.deepEqual([await outside(80), await outside(81)], ["", `a:81 ${OUTSIDE}`]);
  });

  await t.step("a port on one address is closed on the others", async () => {
    await sh(host, "ip address add 10.91.0.3/32 dev lo");
    await publish({ hosts: ["10.91.0.3"] });
    assert.deepEqual(
      [await outside(8080), await outside(8080, { host: "10.91.0.3" })],
      ["", `a:80 ${OUTSIDE}`],
    );
  });

  await t.step("port 53 leaves the name servers of containers and of the host alone", async () => {
    await publish({ hostPort: 53 });
    assert.equal(await outside(53, { protocol }), `a:80 ${OUTSIDE}`);
    assert.equal(await container(53, { host: GATEWAY }), "");
    assert.equal(await program(53, { host: "127.0.0.53" }), "");
  });

  await t.step("open connections stay with their replica, and datagrams follow the port", async () => {
    assert.equal(await outside(8080, { protocol, session: "flow", seconds }), "");
    await publish();
    assert.equal(await outside(8080, { session: "flow" }), `a:80 ${OUTSIDE}`);
    assert.equal(await outside(8080, { session: "open" }), `a:80 ${OUTSIDE}`);
    await publish({ targets: [b.address] });
    assert.equal(await outside(8080), `b:80 ${OUTSIDE}`);
    assert.equal(await outside(8080, { session: "flow" }), `b:80 ${OUTSIDE}`);
    assert.equal(await outside(8080, { session: "open" }), `a:80 ${OUTSIDE}`);
  });

  await t.step("another node admits only published ports, and sees the first one's gateway", async () => {
    await publish({ targets: [c.address], count: 2 });
    await exposeTo(["192.168.127.0/24"]);
    for (const ask of [outside, program, container]) {
      assert.equal(await ask(8080, { session: "far" }), `c:80 ${GATEWAY}`);
    }
    assert.equal(await outside(8080, { protocol, bytes: 60_000 }), `c:80 ${GATEWAY}`);
    assert.equal(await outside(8081, { seconds }), "");
    assert.equal(await container(80, { host: c.address, seconds }), "");
  });

  await t.step("the first datagram and its reply pass a tunnel that they do not fit", async () => {
    for (const each of [host, far.host]) await sh(each, `ip link set ${TUNNEL_INTERFACE} mtu 1360`);
    for (const bytes of [1_380, 1_450, 3_000]) {
      assert.equal(await outside(8080, { protocol, bytes }), `c:80 ${GATEWAY}`);
    }
  });

  await t.step("a public client that loses its address never gets a private one", async () => {
    await using owned = new AsyncDisposableStack();
    const internet = owned.use(await TestHost.create());
    const node = "192.0.2.1";
    await host.connect(internet, { address: node, peerAddress: "192.0.2.2", isDefault: false });
    const visitor = client(owned, internet.netnsPath);
    const hidden = `c:80 ${SNAT_ADDRESS}`;
    assert.equal(await visitor(8080, { host: node }), hidden);
    for (const bytes of [1, 1_380, 60_000]) {
      assert.equal(await visitor(8080, { host: node, protocol, bytes }), hidden);
    }
    assert.equal(await farNetworks.host.ensureHost(), false);

    const script = new URL("../../../agent/proxy/relay/test_relayed_ports.ts", import.meta.url).pathname;
    const args = ["run", "-A", "--no-check", script, a.address, c.address];
    const output = owned.use(host.spawn(Deno.execPath(), args, { stdout: "piped" })).stdout.getReader();
    await output.read();
    await output.cancel();
    for (const [port, name] of [[7000, "a"], [7001, "c"]] as const) {
      for (const protocol of protocols) {
        assert.equal(await visitor(port, { host: node, protocol }), `${name}:80 ${SNAT_ADDRESS}`);
        assert.equal(await outside(port, { protocol }), `${name}:80 ${GATEWAY}`);
      }
    }

    const forwarded = protocols.map((protocol) => ({ ...usual, protocol, targets: [c.address] }));
    const closed = protocols.flatMap((protocol) =>
      [8080, 7000].map((hostPort) => ({ protocol, hostPort, count: 1, except: [], isIpv6Only: false }))
    );
    await networks.host.ports.set({ forwarded, exposed: [], closed });
    for (const { protocol, hostPort } of closed) {
      assert.equal(await visitor(hostPort, { host: node, protocol, seconds }), "", "a closed port");
      assert.match((await outside(hostPort, { protocol }))!, /^[ac]:80/);
      assert.match((await program(hostPort, { host: node, protocol }))!, /^[ac]:80/);
    }
    assert.equal(await networks.host.ensureHost(), false);
    await networks.host.ports.set({ forwarded, exposed: [] });
    assert.equal(await outside(8080, { protocol }), `c:80 ${GATEWAY}`);
    assert.equal(await visitor(8080, { host: node }), hidden);

    await exposeTo([]);
    assert.equal(await visitor(8080, { host: node, seconds }), "", "through a node that is not known yet");
    await exposeTo(["192.168.127.0/24"]);
  });

  await t.step("replies follow the routing rule of the address that was called", async () => {
    const [second, remote] = ["198.51.100.1", "203.0.113.10"];
    await using provider = await TestHost.create();
    await using clients = new AsyncDisposableStack();
    const { peerInterface } = await host.connect(provider, {
      address: second,
      peerAddress: "198.51.100.254",
      isDefault: false,
    });
    await sh(
      provider,
      `ip address add ${remote} dev lo; ip route replace ${second} dev ${peerInterface} src ${remote}`,
    );
    await sh(host, `ip route add default via 198.51.100.254 table 100; ip rule add from ${second} table 100`);
    // As wg-quick does.
    await host.run(
      "nft",
      "table ip vpn { chain marks { type filter hook prerouting priority mangle; meta l4proto udp meta mark set ct mark; }; }",
    );
    await networks.host.setPeerSubnets(["10.48.1.0/24"]);
    const ask = client(clients, provider.netnsPath);
    for (const [{ address }, answer] of [[a, `a:80 ${remote}`], [c, `c:80 ${SNAT_ADDRESS}`]] as const) {
      await publish({ targets: [address] });
      for (const protocol of [...protocols, ...protocols]) {
        assert.equal(await ask(8080, { host: second, protocol, session: protocol + address }), answer);
      }
      assert.equal(await program(8080, { host: second }), answer.replace(remote, second));
      assert.equal(await outside(8080), answer.replace(remote, OUTSIDE).replace(SNAT_ADDRESS, GATEWAY));
    }
    await sh(host, "ip rule delete table 100; nft delete table ip vpn");
    await networks.host.ensureHost();
    assert.doesNotMatch((await sh(host, "ip rule; nft list tables")).stdout, /fwmark|uplinks/);
  });

  await t.step("wg-quick's guard of its address judges a client only by its real interface", async () => {
    await publish();
    assert.doesNotMatch((await sh(host, "nft list ruleset")).stdout, /before_raw/);
    await sh(host, `ip rule add ${WG_QUICK_RULE}`);
    await networks.host.ensureHost();
    await guardAddress(host, NODE, "hc-*");
    for (const protocol of protocols) assert.equal(await outside(8080, { protocol }), `a:80 ${OUTSIDE}`);
    await guardAddress(host, NODE, (await sh(host, `ip route get ${OUTSIDE}`)).stdout.match(/dev (\S+)/)![1]);
    assert.equal(await outside(8080, { seconds }), "");
    await sh(host, `nft delete table inet guard; ip rule delete ${WG_QUICK_RULE}`);
    await networks.host.ensureHost();
  });

  await t.step("the routing table of a VPN captures no packets of workloads", async () => {
    await sh(
      host,
      `ip link add vpn0 up type veth peer name vpn1; ip link set vpn1 up; ip route add throw 10.91.0.0/24 table 52
      for to in 10.0.0.0/8 192.168.0.0/16; do ip route add $to dev vpn0 table 52; done`,
    );
    const vpns = {
      "Tailscale": "ip rule add priority 5270 table 52",
      "wg-quick": "ip rule add not fwmark 52 table 52; ip rule add table main suppress_prefixlength 0",
      "a rule without a priority": "ip rule add table 52",
    };
    for (const [name, rules] of Object.entries(vpns)) {
      await sh(host, rules);
      // The first two also work without an agent.
      if (name.includes("priority")) await networks.host.ensureHost();
      await publish();
      assert.equal(await outside(8080), `a:80 ${OUTSIDE}`, name);
      await publish({ targets: [c.address] });
      assert.equal(await container(8080), `c:80 ${GATEWAY}`, name);
      assert.match((await sh(host, "ip route get 10.48.2.2")).stdout, /vpn0/, name);
    }
  });

  await t.step("the next agent keeps ports and connections, and restores what is missing", async () => {
    const next = site.networks();
    await next.host.ensureHost();
    assert.equal(await outside(8080), `c:80 ${GATEWAY}`);
    await host.run("ip", "link", "delete", portLoopNames(next.host).entry);
    await publish({}, next.host);
    assert.equal(await next.host.ensureHost(), false);
    await host.run("nft", "delete table ip hypercore_192_168_127_0_24_ports");
    assert.equal(await next.host.ensureHost(), true);
    assert.equal(await outside(8080), `a:80 ${OUTSIDE}`);
    await next.host.ports.set({ forwarded: [], exposed: [] });
    assert.doesNotMatch((await sh(host, "ip link; nft list tables")).stdout, /hc-p|_ports|_fragments/);
    assert.equal(await outside(8080, { session: "far" }), `c:80 ${GATEWAY}`);
  });

  await t.step("the connections of public clients are reset when their node has died", async () => {
    const list = ["-Htn", "state", "established", "dst", SNAT_ADDRESS];
    const open = async () => (await host.run("nsenter", `--net=${c.netnsPath}`, "ss", ...list)).stdout;
    assert.notEqual(await open(), "");
    await far.resetConnections("192.168.127.0/24");
    await until("the server has none", async () => await open() === "");
  });

  await t.step("the sockets of other programs are found", async () => {
    await python(stack, host.netnsPath, SERVER, "host").read();
    assert.deepEqual(
      await networks.host.ports.foreignSockets((each) => each.port === 81 && each.protocol === protocol),
      [
        { protocol, address: undefined, port: 81, program: "python3" },
      ],
    );
  });
});

Deno.test("the kernel forwards IPv6 clients to the servers that listen on IPv6", async (t) => {
  await using site = await Site.create();
  await using stack = new AsyncDisposableStack();
  const { host } = site, networks = site.networks();
  await site.addIpv6();
  await sh(host, "ip6tables -P FORWARD DROP");
  await networks.host.ensureHost();
  const [a, b, old, late] = await Promise.all(
    ["a", "b", "old", "late"].map((name) => networks.attachments.attach(site.id(name))),
  );
  // The node's own server stands for the agent's relay.
  const servers = [[a, "a", "6"], [b, "b", "6"], [old, "old"], [host, "relay", "6"]] as const;
  await Promise.all(
    servers.map(([{ netnsPath }, ...args]) => python(stack, netnsPath, SERVER, ...args).read()),
  );
  const [outside, program, container] = [site.outside, host, b].map(({ netnsPath }) => {
    const ask = client(stack, netnsPath);
    return (options: Parameters<typeof ask>[1] = {}, port = 81) => ask(port, { host: NODE_IPV6, ...options });
  });
  const protocol = "udp", seconds = BRIEF_S, relayed = `relay:81 ${OUTSIDE_IPV6}`;
  const usual = { hostPort: 81, containerPort: 80, count: 1, except: [], targets: [a.address] };
  const publish = (fields: Partial<Ipv6Port> = {}) =>
    networks.host.ports.set({
      forwarded: [],
      forwardedIpv6: (["tcp", "udp"] as const).map((protocol) => ({ ...usual, protocol, ...fields })),
      exposed: [],
    });

  await t.step("such a server sees the client's address", async () => {
    assert.equal(await container({ seconds }), "");
    await publish();
    assert.equal(await outside(), `a:80 ${OUTSIDE_IPV6}`);
    assert.equal(await outside({ protocol, bytes: 60_000 }), `a:80 ${OUTSIDE_IPV6}`);
    assert.equal(await program(), `a:80 ${NODE_IPV6}`);
    assert.equal(await program({ host: "::1" }), "relay:81 ::1");
    assert.match((await container())!, /^relay:81/);
    assert.equal(await networks.host.ensureHost(), false);
  });

  await t.step("a closed port admits no public client, whether forwarded or relayed", async () => {
    const ports = (["tcp", "udp"] as const).map((protocol) => ({ ...usual, protocol, isIpv6Only: true }));
    for (const forwardedIpv6 of [ports, []]) {
      await networks.host.ports.set({ forwarded: [], forwardedIpv6, exposed: [], closed: ports });
      assert.deepEqual([await outside({ seconds }), await outside({ protocol, seconds })], ["", ""]);
      assert.match((await program())!, /^(a:80|relay:81)/);
    }
    assert.equal(await networks.host.ensureHost(), false);
  });

  await t.step("the clients of other servers reach the node's own socket", async () => {
    await publish({ targets: [old.address] });
    assert.deepEqual([await outside(), await outside({ protocol })], [relayed, relayed]);
    assert.deepEqual(networks.host.ports.ipv4OnlyPorts().map(({ hostPort }) => hostPort), [81, 81]);
    await publish({ targets: [old.address, a.address] });
    assert.deepEqual(networks.host.ports.ipv4OnlyPorts(), []);
    for (const _ of [1, 2]) assert.equal(await outside(), `a:80 ${OUTSIDE_IPV6}`);
  });

  await t.step("a server that begins to listen is found, also by a client that keeps sending", async () => {
    await publish({ targets: [late.address] });
    assert.equal(await outside({ protocol, session: "flow" }), relayed);
    await python(stack, late.netnsPath, SERVER, "late", "6").read();
    await until("it is found", async () => {
      await networks.host.ports.followListeners();
      return await outside({ session: "flow" }) === `late:80 ${OUTSIDE_IPV6}`;
    });
  });

  await t.step("open connections stay with their replica, and datagrams follow the port", async () => {
    assert.equal(await outside({ session: "open" }), `late:80 ${OUTSIDE_IPV6}`);
    await publish({ targets: [b.address] });
    assert.equal(await outside({ session: "flow" }), `b:80 ${OUTSIDE_IPV6}`);
    assert.equal(await outside({ session: "open" }), `late:80 ${OUTSIDE_IPV6}`);
  });

  await t.step(
    "a container that has turned IPv6 off is relayed, although its socket is for both",
    async () => {
      await host.run(
        "nsenter",
        `--net=${late.netnsPath}`,
        "sysctl",
        "-w",
        "net.ipv6.conf.all.disable_ipv6=1",
      );
      await publish({ targets: [late.address] });
      assert.equal(await outside(), relayed);
    },
  );

  await t.step("the host's input rules and ingress_ports apply", async () => {
    await publish();
    await sh(host, "ip6tables -A INPUT -p tcp --dport 81 -j DROP");
    assert.equal(await outside({ seconds }), "");
    await sh(host, "ip6tables -D INPUT -p tcp --dport 81 -j DROP");
    await networks.attachments.setRules(site.id("a"), { ingressPorts: [{ from: 81, to: 81 }] });
    for (const ask of [outside, program]) assert.equal(await ask({ seconds }), "");
    await networks.attachments.setRules(site.id("a"), undefined);
  });

  await t.step("wg-quick's guard of its address lets the first packets pass", async () => {
    await sh(host, `ip -6 rule add ${WG_QUICK_RULE}`);
    await networks.host.ensureHost();
    await guardAddress(host, NODE_IPV6, "hc-*");
    for (const protocol of ["tcp", "udp"]) assert.equal(await outside({ protocol }), `a:80 ${OUTSIDE_IPV6}`);
    await sh(host, `nft delete table inet guard; ip -6 rule delete ${WG_QUICK_RULE}`);
    await networks.host.ensureHost();
  });

  await t.step("firewalld's filter by the reverse path lets the first packets pass", async () => {
    const rule = "meta l4proto != ipv6-icmp fib saddr . mark . iif oif missing drop";
    await host.run(
      "nft",
      `table ip6 own { chain in { type filter hook prerouting priority filter + 10; ${rule}; }; }`,
    );
    assert.equal(await outside(), `a:80 ${OUTSIDE_IPV6}`);
    await sh(host, `ip -6 route flush table ${LOOP_TABLE}`);
    assert.equal(await outside({ seconds }), "");
    await host.run("nft", "delete table ip6 own");
  });

  await t.step(
    "replies take the uplink of their request, also beside a VPN",
    async () => {
      await sh(
        host,
        `ip link add vpn0 up type veth peer name vpn1; ip link set vpn1 up; ip -6 route add default dev vpn0 table 52
      ip -6 route add 2001:db8:91::/64 dev ${site.uplink.interface} table 7; ip -6 rule add priority 5000 from ${NODE_IPV6} table 7
      ip -6 rule add priority 5270 table 52`,
      );
      assert.equal(await outside({ seconds }), "");
      await networks.host.ensureHost();
      assert.equal(await outside(), `a:80 ${OUTSIDE_IPV6}`);
      await sh(host, "ip -6 rule delete priority 5270");
    },
  );

  await t.step("ranges, replicas and single addresses are forwarded", async () => {
    await publish({ hostPort: 8080, count: 1000, targets: [a.address, b.address], hasNoRelay: true });
    assert.deepEqual([await outside({}, 8081), await outside({}, 8081)].sort(), [
      `a:81 ${OUTSIDE_IPV6}`,
      `b:81 ${OUTSIDE_IPV6}`,
    ]);
    await sh(host, `ip address add 2001:db8:91::3/64 dev ${site.uplink.interface} nodad preferred_lft 0`);
    await publish({ hostPort: 8080, count: 2, hosts: ["2001:db8:91::3"] });
    assert.deepEqual(
      [await outside({}, 8081), await outside({ host: "2001:db8:91::3" }, 8081)],
      ["", `a:81 ${OUTSIDE_IPV6}`],
    );
    await networks.host.ports.set({ forwarded: [], exposed: [] });
    assert.doesNotMatch((await sh(host, "ip link; nft list tables")).stdout, /hc-p|_ports/);
  });
});
