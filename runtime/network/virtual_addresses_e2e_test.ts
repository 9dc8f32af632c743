import assert from "node:assert/strict";
import { until } from "../../tests/support/until.ts";
import type { ContainerNetwork } from "./contract.ts";
import { TUNNEL_INTERFACE } from "./interface_names.ts";
import type { NetworkRules } from "../contract/network_rules.ts";
import { assertCutOff, assertReaches, OUTSIDE, serve, Site, SUBNET } from "./testing.ts";
import type { PrivateNetworkRules } from "./virtual_addresses.ts";

const [DB, UNUSED, OF_OTHERS] = ["10.127.0.5", "10.127.0.6", "10.127.0.7"];
const TABLE = "inet hypercore_192_168_127_0_24_private";
const FAR_SUBNET = "10.48.1.0/24";
/** Timeouts for responses that should arrive, long enough for a busy machine, and for those that should not; seconds. */
const [PATIENT_S, BRIEF_S] = [60, 1];

/** Answers each line on TCP port 7 and each datagram on UDP port 7 with its argument and the client's address. */
const SERVER = `
import socket, sys, threading
def datagrams():
    while True: peer = udp.recvfrom(65535)[1]; udp.sendto(f"{sys.argv[1]} {peer[0]}\\n".encode(), peer)
def lines(conn, peer):
    while conn.recv(99): conn.send(f"{sys.argv[1]} {peer[0]}\\n".encode())
udp = socket.socket(type=socket.SOCK_DGRAM); udp.bind(("", 7)); tcp = socket.create_server(("", 7))
threading.Thread(target=datagrams).start(); print("up", flush=True)
while True: threading.Thread(target=lines, args=tcp.accept()).start()`;

/** Sends the ICMP message "time exceeded" about a response of that server. Arguments: its address, and the client's address and port. */
const TIME_EXCEEDED = `
import socket, struct, sys
server, client = map(socket.inet_aton, sys.argv[1:3])
quote = struct.pack("!BBHIBBH4s4sHHHH", 0x45, 0, 28, 0, 64, 17, 0, server, client, 7, int(sys.argv[3]), 8, 0)
checksum = 0xffff - (0x0b00 + sum(struct.unpack("!14H", quote))) % 0xffff
socket.socket(type=socket.SOCK_RAW, proto=1).sendto(struct.pack("!HHI", 0x0b00, checksum, 0) + quote, (sys.argv[1], 0))`;

/** Starts a program in a container's network; it ends with the site. */
function start(site: Site, { netnsPath }: ContainerNetwork, command: string[]) {
  const pipes = { stdin: "piped", stdout: "piped", stderr: "null" } as const;
  const child = site.host.spawn("nsenter", [`--net=${netnsPath}`, ...command], pipes);
  const [output, input] = [child.stdout.getReader(), child.stdin.getWriter()];
  return {
    read: async () => new TextDecoder().decode((await output.read()).value).trim(),
    write: (line: string) => input.write(new TextEncoder().encode(`${line}\n`)),
    async [Symbol.asyncDispose]() {
      await Promise.all([input.close(), output.cancel()]);
    },
  };
}

async function answer(site: Site, container: ContainerNetwork, name: string): Promise<AsyncDisposable> {
  const server = start(site, container, ["/usr/bin/python3", "-c", SERVER, name]);
  assert.equal(await server.read(), "up");
  return server;
}

/** Connects to port 7 of `target`, `tcp/ADDRESS` or `udp/ADDRESS`. `ask` returns the response, or "silence" or "reset". */
function connect(site: Site, container: ContainerNetwork, target: string) {
  const script = `exec 3<>/dev/${target}/7; while read seconds text; do printf %s "$text" >&3; ` +
    "timeout $seconds head -n 1 <&3; case $? in 124) echo silence;; 1) echo reset;; esac; done";
  const client = start(site, container, ["bash", "-c", script]);
  const ask = (text = "hello", seconds = PATIENT_S) => client.write(`${seconds} ${text}`).then(client.read);
  return { ...client, ask };
}

/** Returns the rules of one network, in which {@linkcode DB} leads to `target`. */
function network(members: ContainerNetwork[], target: ContainerNetwork): PrivateNetworkRules {
  const addresses = members.map(({ address }) => address);
  const targets = [{ address: DB, container: target.address }];
  return { networks: [{ members: addresses }], views: [{ containers: addresses, targets }] };
}

function inside(site: Site, { netnsPath }: ContainerNetwork, script: string) {
  return site.host.run("nsenter", `--net=${netnsPath}`, "sh", "-ec", script);
}

Deno.test("only members of a private network reach each other at virtual addresses", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  const attach = (name: string, rules?: NetworkRules) =>
    networks.attachments.attach(site.id(name), { rules });
  const db = await attach("db", { ingressPorts: [{ from: 7, to: 8080 }] });
  const app = await attach("app", { isInternal: true });
  const narrow = await attach("narrow", { egress: [{ cidr: "10.0.0.0/8", protocol: "tcp" }] });
  const outsider = await attach("outsider");
  const shop = network([db, app, narrow], db);
  const targets = [{ address: OF_OTHERS, container: outsider.address }];
  const rules = {
    networks: [...shop.networks, { members: [outsider.address] }],
    views: [...shop.views, { containers: [outsider.address], targets }],
  };
  await networks.host.setPrivateNetworks(rules);
  assert.equal(await networks.host.ensureHost(), false, "the tables are as they should be");
  await using stack = new AsyncDisposableStack();
  for (const { netnsPath } of [db, outsider, site.outside]) stack.use(await serve(netnsPath));
  stack.use(await serve(db.netnsPath, 9090));
  stack.use(await answer(site, db, "db"));
  const udp = (from: ContainerNetwork, to: string) => stack.use(connect(site, from, `udp/${to}`));

  await assertReaches(app.netnsPath, { host: DB });
  await assertReaches(app.netnsPath, { host: db.address });
  await assertReaches(db.netnsPath, { host: DB, what: "itself" });
  await assertReaches(db.netnsPath, { host: OUTSIDE });
  assert.equal(await udp(app, DB).ask(), `db ${app.address}`);
  await assertReaches(narrow.netnsPath, { host: DB, what: "as its policy allows" });
  assert.equal(await udp(narrow, DB).ask("hello", BRIEF_S), "silence", "its policy allows no UDP");
  assert.equal(await udp(outsider, db.address).ask("hello", BRIEF_S), "silence");
  await Promise.all([
    assertCutOff(app.netnsPath, { host: OUTSIDE, what: "from an internal container" }),
    assertCutOff(narrow.netnsPath, { host: db.address, what: "an address that its policy lacks" }),
    assertCutOff(app.netnsPath, { host: DB, port: 9090, what: "a port that the policy of db closes" }),
    assertCutOff(app.netnsPath, { host: UNUSED, what: "an address that leads to no container" }),
    ...[OF_OTHERS, outsider.address].map((host) => assertCutOff(app.netnsPath, { host })),
    ...[DB, db.address].map((host) => assertCutOff(outsider.netnsPath, { host })),
    assertCutOff(site.host.netnsPath, { host: DB, what: "from the host" }),
  ]);
  // Neither a container nor another machine passes with a member's address as the source.
  const forge = `ip address add ${app.address}/32 dev lo; ` +
    `curl -s -m ${BRIEF_S} --interface ${app.address} http://${db.address}:8079/ || true`;
  await inside(site, outsider, forge);
  await site.outside.run("sh", "-ec", `ip route add ${SUBNET} via 10.91.0.1; ${forge}`);
  assert.equal((await site.host.run("conntrack", "-L", "-p", "tcp", "--dport", "8079")).stdout, "");

  const next = site.networks();
  assert.equal(await next.host.ensureHost(), true);
  await assertReaches(app.netnsPath, { host: DB, what: "before a restarted agent knows the workloads" });
  await next.host.setPrivateNetworks(rules);
  for (
    const damage of [
      `insert rule ${TABLE} admit accept`,
      `flush map ${TABLE} targets_0`,
      `add element ${TABLE} networks_sources { 0:1 . ${outsider.address} }`,
      "flush ruleset",
    ]
  ) {
    await site.host.run("nft", damage);
    assert.equal(await next.host.ensureHost(), true, damage);
    await assertReaches(app.netnsPath, { host: DB, what: damage });
  }
  await site.host.run("nft", `delete table ${TABLE}`);
  await next.host.setPrivateNetworks({ ...rules, idle: [UNUSED] });
  await assertReaches(app.netnsPath, { host: DB, what: "after a change of a table that was missing" });
  await next.attachments.detach(site.id("db"));
  await assertCutOff(app.netnsPath, { host: DB, what: "after the end of db" });
  assert.equal(await next.host.ensureHost(), false);
});

Deno.test("a real host in the network of the virtual addresses is like any other", async () => {
  await using site = await Site.create();
  const [HOST, IDLE, NODE] = ["10.127.3.4", "10.127.3.5", "10.127.3.6"], PROXY = 8443;
  for (const address of [HOST, IDLE]) await site.outside.run("ip", "address", "add", address, "dev", "lo");
  await site.host.run("ip", "address", "add", NODE, "dev", "lo");
  const networks = site.networks();
  await networks.host.ensureHost();
  await networks.host.setHostAccess({ closedPorts: [7946], openPorts: [PROXY] });
  const app = await networks.attachments.attach(site.id("app"));
  const internal = await networks.attachments.attach(site.id("internal"), { rules: { isInternal: true } });
  await using stack = new AsyncDisposableStack();
  for (const port of [8080, 7946]) stack.use(await serve(site.outside.netnsPath, port));
  for (const port of [8080, PROXY]) stack.use(await serve(site.host.netnsPath, port));
  await assertCutOff(app.netnsPath, { host: HOST, what: "while the used addresses are unknown" });
  await networks.host.setPrivateNetworks({ networks: [], views: [] });
  await assertReaches(app.netnsPath, { host: IDLE });
  await networks.host.setPrivateNetworks({ ...network([app, internal], app), idle: [IDLE] });
  await assertReaches(app.netnsPath, { host: HOST });
  await assertReaches(app.netnsPath, { host: NODE, port: PROXY });
  await using _probe = await networks.attachments.attachProbe();
  await Promise.all([
    assertCutOff(app.netnsPath, { host: IDLE, what: "an address that is in use, during a check" }),
    assertCutOff(internal.netnsPath, {
      host: NODE,
      port: PROXY,
      what: "the proxy, from an internal container",
    }),
    assertCutOff(app.netnsPath, { host: HOST, port: 7946, what: "a closed port" }),
    assertCutOff(app.netnsPath, { host: NODE, what: "its node" }),
    assertCutOff(internal.netnsPath, { host: HOST, what: "from an internal container" }),
  ]);
});

Deno.test("a freed address is used last, and its next user inherits no access", async () => {
  await using site = await Site.create();
  const networks = site.networks({ subnet: "192.168.127.0/28" });
  await networks.host.ensureHost();
  const attach = (name: string | number) => networks.attachments.attach(site.id(`${name}`));
  const [db, app] = [await attach("db"), await attach("app")];
  await Promise.all(Array.from({ length: 11 }, (_, index) => attach(index)));
  // Another agent frees an address that is after that of db in host-local's order.
  await site.networks({ subnet: "192.168.127.0/28" }).attachments.detach(site.id("0"));
  await networks.host.setPrivateNetworks(network([db, app], db));
  await using _db = await answer(site, db, "db");
  await using _app = await serve(app.netnsPath);
  await using flow = connect(site, app, `udp/${DB}`);
  assert.equal(await flow.ask(), `db ${app.address}`);
  await networks.attachments.detach(site.id("db"));
  assert.notEqual((await attach("first")).address, db.address);
  const heir = await attach("heir");
  assert.equal(heir.address, db.address);
  await using _heir = await answer(site, heir, "heir");
  assert.equal(await flow.ask("hello", BRIEF_S), "silence");
  await assertCutOff(heir.netnsPath, { host: app.address });
});

Deno.test("workloads of two nodes connect through the tunnel", async (t) => {
  await using near = await Site.create(), far = await Site.create();
  const [here, there] = [near.networks(), far.networks({ subnet: FAR_SUBNET })];
  const end = `${TUNNEL_INTERFACE} mtu 1420`;
  await near.host.run("sh", "-c", `ip link add ${end} type veth peer name ${end} netns ${far.host.name}`);
  for (
    const [{ host }, own, other, cidr] of [
      [near, here, there, FAR_SUBNET],
      [far, there, here, SUBNET],
    ] as const
  ) {
    await own.host.ensureHost();
    const route =
      `ip route add ${cidr} via ${other.host.gateway} dev ${TUNNEL_INTERFACE} onlink src ${own.host.gateway}`;
    // The policies are those of Docker and ufw.
    const firewall = "iptables -P FORWARD DROP; iptables -P INPUT DROP";
    await host.run("sh", "-ec", `ip link set ${TUNNEL_INTERFACE} up; ${route}; ${firewall}`);
  }
  const app = await here.attachments.attach(near.id("app"), { rules: { isInternal: true } });
  const local = await here.attachments.attach(near.id("local")),
    outsider = await here.attachments.attach(near.id("outsider"));
  const db = await there.attachments.attach(far.id("db"));
  const members = [app, local, db];
  for (const each of [here, there]) await each.host.setPrivateNetworks(network(members, db));
  await using stack = new AsyncDisposableStack();
  stack.use(await answer(far, db, "db"));
  stack.use(await answer(near, local, "local"));
  for (const { netnsPath } of [db, far.host]) stack.use(await serve(netnsPath));
  const [tcp, udp] = ["tcp", "udp"].map((protocol) => stack.use(connect(near, app, `${protocol}/${DB}`)));

  await t.step("with their own addresses, any protocol, and packets larger than the tunnel's", async () => {
    assert.equal(await tcp.ask(), `db ${app.address}`);
    assert.equal(await udp.ask("x".repeat(1_472)), `db ${app.address}`);
    for (const to of [DB, db.address]) {
      await inside(near, app, `busybox ping -c 1 -W ${PATIENT_S} -s 4000 ${to}`);
    }
  });

  await t.step("with the ICMP errors of their ends, and of nobody else", async () => {
    const refused = `bash -c 'exec 3<>/dev/udp/${DB}/9; echo >&3; head -n 1 <&3'`;
    await assert.rejects(inside(near, app, refused), /Connection refused/);
    const port =
      /sport=(\d+)/.exec((await near.host.run("conntrack", "-L", "-p", "udp", "--dport", "7")).stdout)![1];
    await near.host.run(
      "nft",
      "table ip seen { chain out { type filter hook postrouting priority 0; icmp type 11 counter; }; }",
    );
    for (const { netnsPath } of [outsider, app]) {
      await near.host.run(
        "nsenter",
        `--net=${netnsPath}`,
        "python3",
        "-c",
        TIME_EXCEEDED,
        DB,
        app.address,
        port,
      );
    }
    assert.match((await near.host.run("nft", "list table ip seen")).stdout, /packets 1 /);
  });

  await t.step("only if both nodes admit them", async () => {
    for (const [lax, strict] of [[here, there], [there, here]]) {
      await lax.host.setPrivateNetworks(network([...members, outsider], db));
      await strict.host.setPrivateNetworks(network(members, db));
      await assertCutOff(outsider.netnsPath, { host: db.address });
    }
    await Promise.all([
      assertCutOff(near.host.netnsPath, { host: db.address, what: "from the other node itself" }),
      ...[near.host, local].map(({ netnsPath }) => assertCutOff(netnsPath, { host: there.host.gateway })),
    ]);
  });

  await t.step(
    "when a virtual address leads elsewhere, open connections stay and datagrams follow",
    async () => {
      await here.host.setPrivateNetworks(network(members, local));
      assert.equal(await tcp.ask(), `db ${app.address}`);
      assert.equal(await udp.ask(), `local ${app.address}`);
      assert.equal(await stack.use(connect(near, app, `tcp/${DB}`)).ask(), `local ${app.address}`);
    },
  );

  await t.step("clients and servers that wait for a dead node get a reset", async () => {
    assert.equal(await stack.use(connect(far, db, `tcp/${local.address}`)).ask(), `local ${db.address}`);
    const direct = stack.use(connect(near, app, `tcp/${db.address}`));
    const unaffected = stack.use(connect(near, app, `tcp/${DB}`));
    for (const each of [direct, unaffected]) await each.ask();
    await far.host.run("ip", "link", "set", TUNNEL_INTERFACE, "down");
    await near.resetConnections(FAR_SUBNET);
    for (const each of [tcp, direct]) assert.equal(await each.ask(""), "reset");
    const open = async () => (await inside(near, local, `ss -Hnt dst ${db.address}`)).stdout;
    await until("the server's end is closed", async () => await open() === "");
    assert.equal(await unaffected.ask(), `local ${app.address}`);
  });
});
