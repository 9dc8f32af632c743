import assert from "node:assert/strict";
import { TestHost } from "../../tests/support/host.ts";
import { runCommand } from "../lib/command.ts";
import { RuntimeError, type RuntimeErrorCode } from "../lib/errors.ts";
import {
  assertCutOff,
  assertReaches,
  METADATA,
  NOTHING,
  OUTSIDE,
  OUTSIDE_IPV6,
  serve,
  Site,
  SUBNET,
} from "./testing.ts";
import { DEADLINE_MS, until } from "../../tests/support/until.ts";

async function rejectsWith(work: Promise<unknown>, code: RuntimeErrorCode, message: RegExp): Promise<void> {
  await assert.rejects(work, (error: unknown) => {
    assert.ok(error instanceof RuntimeError, String(error));
    assert.equal(error.code, code, error.message);
    assert.match(error.message, message);
    return true;
  });
}

Deno.test("a container reaches the outside, but no host, container or metadata address", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  assert.equal(await networks.host.ensureHost(), true);
  assert.equal(await networks.host.ensureHost(), false);
  const a = await networks.attachments.attach(site.id("a"));
  const b = await networks.attachments.attach(site.id("b"));
  assert.equal(a.gateway, "192.168.127.1");
  assert.notEqual(a.address, b.address);
  await using _host = await serve(site.host.netnsPath);
  await using _outside = await serve(site.outside.netnsPath);
  await using _container = await serve(b.netnsPath);

  await assertReaches(site.host.netnsPath, { host: b.address, what: "host to container" });
  await assertReaches(a.netnsPath, { host: OUTSIDE, what: "container to outside" });
  await assertCutOff(a.netnsPath, { host: a.gateway, what: "container to gateway" });
  await assertCutOff(a.netnsPath, { host: "10.91.0.1", what: "container to the host's uplink address" });
  await assertCutOff(a.netnsPath, { host: b.address, what: "container to container" });
  await assertReaches(site.host.netnsPath, { host: METADATA, what: "the metadata address answers the host" });
  await assertCutOff(a.netnsPath, { host: METADATA, what: "container to metadata" });
  await using _dns = await serve(site.outside.netnsPath, 53);
  await assertReaches(a.netnsPath, { host: METADATA, port: 53, what: "some clouds serve DNS there" });
  const { stdout } = await site.host.run(
    "nsenter",
    `--net=${a.netnsPath}`,
    "curl",
    "-s",
    `http://${OUTSIDE}:8080/`,
  );
  assert.match(stdout, /10\.91\.0\.1$/, "masqueraded");
  await networks.attachments.check(site.id("a"));
});

Deno.test("containers tell servers the smaller packet size of the host's uplink", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  const container = await networks.attachments.attach(site.id("a"));
  await using _outside = await serve(site.outside.netnsPath);
  const uplink = (await site.host.run("ip", "route", "get", OUTSIDE)).stdout.match(/dev (\S+)/)
    ?.[1] as string;
  await site.host.run("ip", "link", "set", uplink, "mtu", "1400");
  await site.outside.run(
    "nft",
    "add table ip probe; add chain ip probe in { type filter hook input priority 0; }; " +
      "add rule ip probe in tcp flags syn tcp option maxseg size 1360 counter",
  );
  await assertReaches(container.netnsPath, { host: OUTSIDE });
  assert.match(
    (await site.outside.run("nft", "list", "table", "ip", "probe")).stdout,
    /counter packets [1-9]/,
  );
});

Deno.test("a container can neither reach the host's link-local address nor spoof its own", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  const a = await networks.attachments.attach(site.id("a"));
  await using _host = await serve(site.host.netnsPath);
  const veth = (await site.host.run("ip", "route", "get", a.address)).stdout.match(/dev (\S+)/)
    ?.[1] as string;
  // Disables the kernel settings that also prevent these packets, so that only the nft table is tested.
  await site.host.run(
    "sysctl",
    "-qw",
    `net/ipv6/conf/${veth}/disable_ipv6=0`,
    `net/ipv4/conf/${veth}/rp_filter=0`,
  );
  await site.host.run("ip", "address", "add", "fe80::77/64", "dev", veth, "nodad");
  await site.host.run("ip", "-n", `hc-${site.id("a")}`, "address", "add", "10.99.0.9/32", "dev", "eth0");
  await site.host.run(
    "ip",
    "-n",
    `hc-${site.id("a")}`,
    "address",
    "add",
    "fe80::88/64",
    "dev",
    "eth0",
    "nodad",
  );
  await site.outside.run(
    "nft",
    "add table ip probe; add chain ip probe in { type filter hook prerouting priority 0; }; " +
      "add rule ip probe in ip saddr 10.99.0.9 counter",
  );
  const spoof = async (): Promise<boolean> => {
    const curl = ["curl", "-s", "--interface", "10.99.0.9", "-m", "0.5", `http://${OUTSIDE}:8080/`];
    await site.host.runCommand({
      program: "nsenter",
      args: [`--net=${a.netnsPath}`, ...curl],
      timeoutMs: 10_000,
    });
    const { stdout } = await site.outside.run("nft", "list", "table", "ip", "probe");
    return !/packets 0 /.test(stdout);
  };
  await assertCutOff(a.netnsPath, { host: "[fe80::77%25eth0]", what: "link-local" });
  assert.equal(await spoof(), false, "spoofed source");
  await site.host.run("nft", "flush", "ruleset");
  // Otherwise the kernel would retry the unresponsive neighbor only after a second.
  await site.host.run("ip", "-n", `hc-${site.id("a")}`, "neighbour", "flush", "dev", "eth0", "nud", "all");
  await assertReaches(a.netnsPath, { host: "[fe80::77%25eth0]", what: "link-local without the table" });
  await until("spoofed source without the table", spoof);
});

Deno.test("a workload ends even if nft fails, and its rules are removed later", async () => {
  await using site = await Site.create();
  let fails = false;
  const networks = site.networks({
    run: (request) =>
      site.host.runCommand(fails && request.program === "nft" ? { ...request, program: "false" } : request),
  });
  await networks.host.ensureHost();
  await networks.attachments.attach(site.id("a"), { rules: { egress: [] } });
  fails = true;
  await networks.attachments.detach(site.id("a"));
  fails = false;
  assert.equal(await networks.host.ensureHost(), true);
  assert.deepEqual(await site.traces(), NOTHING);
});

Deno.test("containers reach only the proxied ports of their host, at all its addresses", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  const a = await networks.attachments.attach(site.id("a"));
  const limited = await networks.attachments.attach(site.id("b"), { rules: { egress: [] } });
  await using _open = await serve(site.host.netnsPath);
  await using _other = await serve(site.host.netnsPath, 9090);
  await using _outside = await serve(site.outside.netnsPath);
  await using _peer = await serve(site.outside.netnsPath, 9090);
  await networks.host.setHostAccess({ openPorts: [8080], closedPorts: [] });
  assert.equal(await networks.host.ensureHost(), false);
  for (const host of [a.gateway, "10.91.0.1"]) {
    await assertReaches(a.netnsPath, { host, what: `the open port at ${host}` });
    await assertCutOff(a.netnsPath, { host, port: 9090, what: `another port at ${host}` });
    await assertCutOff(limited.netnsPath, { host, what: `its egress rules hold at ${host}` });
  }
  await networks.host.setHostAccess({ allowedPorts: [9090], nodePorts: [9090, 9091] });
  await assertCutOff(a.netnsPath, { host: a.gateway, port: 9090, what: "an allowed port of the agent" });
  await assertReaches(a.netnsPath, { host: OUTSIDE, port: 9090 });
  await networks.host.setHostAccess({ nodeAddresses: [OUTSIDE, "192.0.2.9"] });
  assert.equal(await networks.host.ensureHost(), false);
  await assertCutOff(a.netnsPath, { host: OUTSIDE, port: 9090, what: "that port of another node" });
  await networks.host.setHostAccess({ openPorts: [], closedPorts: [9090], nodePorts: [] });
  await assertCutOff(a.netnsPath, { host: a.gateway });
  await assertCutOff(a.netnsPath, { host: OUTSIDE, port: 9090, what: "a port of nodes" });
  await assertReaches(a.netnsPath, { host: OUTSIDE });
  await site.host.run("nft", "flush", "ruleset");
  assert.equal(await networks.host.ensureHost(), true);
  await assertCutOff(a.netnsPath, { host: OUTSIDE, port: 9090, what: "also after the rules were restored" });
  await site.networks().host.ensureHost();
  await assertCutOff(a.netnsPath, { host: OUTSIDE, port: 9090, what: "also at the next agent's start" });
});

Deno.test("a container is blocked at its limit, or at its share of the connection table", async () => {
  await using site = await Site.create();
  await site.addIpv6();
  const networks = site.networks();
  await networks.host.ensureHost();
  // By default, connections of a single packet end after 30 seconds.
  await site.host.run("sysctl", "-qw", "net/netfilter/nf_conntrack_udp_timeout=3600");
  const few = await networks.attachments.attach(site.id("a"), { connectionsLimit: 50 });
  const many = await networks.attachments.attach(site.id("b"));
  let nextPort = 2_000;
  /** Sends a packet to each of the first `count` UDP ports of the outside machine; returns the new entries. */
  const open = async ({ netnsPath }: { netnsPath: string }, count: number, to = OUTSIDE): Promise<number> => {
    const entries = async () => Number((await site.host.run("conntrack", "-C")).stdout);
    const before = await entries();
    const send = `const socket = Deno.listenDatagram({ transport: 'udp', port: ${nextPort++}, hostname: '${
      to === OUTSIDE ? "0.0.0.0" : "::"
    }' });
      for (let port = 1; port <= ${count}; port++) {
        await socket.send(new Uint8Array(1), { transport: 'udp', hostname: '${to}', port }).catch(() => {});
      }
      Deno.exit();`;
    const deno = [Deno.execPath(), "eval", "--no-lock", "--no-config", "--unstable-net", send];
    await site.host.run("nsenter", `--net=${netnsPath}`, ...deno);
    return await entries() - before;
  };
  assert.equal(await open(many, 300, OUTSIDE_IPV6), 300, "without a low limit");
  assert.equal(await open(few, 300), 50);
  assert.equal(await open(many, 10_000), 10_000, "the rate has no limit");
  // The real maximum belongs to the whole machine.
  let level = { count: 10_350, max: 16_000 };
  const reasons = new Map<string, string>();
  const onRefused = (address: string, reason: string) => reasons.set(address, reason);
  await using _guard = networks.host.guardConnections({ share: 0.5, level: () => level, onRefused });
  await until("both are reported", () => reasons.size === 2);
  assert.match(reasons.get(few.address)!, /--connections-limit/);
  assert.match(reasons.get(many.address)!, /holds 10300 of the 16000 entries/);
  for (const to of [OUTSIDE, OUTSIDE_IPV6]) assert.equal(await open(many, 300, to), 0, "beyond its share");
  await using _outside = await serve(site.outside.netnsPath);
  await assertCutOff(few.netnsPath, { host: OUTSIDE, what: "a container beyond its limit" });
  await assertReaches((await networks.attachments.attach(site.id("c"))).netnsPath, {
    host: OUTSIDE,
    what: "its neighbor",
  });
  assert.equal(await networks.host.ensureHost(), false, "the rules are recognized while the limits apply");
  level = { count: 15_900, max: 16_000 };
  await until(
    "it loses its entries in a full table",
    async () => Number((await site.host.run("conntrack", "-C")).stdout) < 100,
  );
  level = { count: 50, max: 16_000 };
  await assertReaches(many.netnsPath, { host: OUTSIDE, what: "once there is room" });
});

Deno.test("containers reach the outside beside a firewall that drops forwarded packets", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  const a = await networks.attachments.attach(site.id("a"));
  await using _outside = await serve(site.outside.netnsPath);
  await site.host.run("iptables", "-P", "FORWARD", "DROP");
  await assertReaches(a.netnsPath, { host: OUTSIDE, what: "as Docker sets it" });
  await site.host.run("iptables", "-F", "FORWARD");
  await assertCutOff(a.netnsPath, { host: OUTSIDE });
  assert.equal(await networks.host.ensureHost(), true);
  await assertReaches(a.netnsPath, { host: OUTSIDE, what: "after the next check" });
});

Deno.test("interfaces of other software are not affected", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  await networks.attachments.attach(site.id("a"));
  await using other = await TestHost.create();
  await other.connect(site.host, { address: "10.92.0.2", peerAddress: "10.92.0.1" });
  await using _host = await serve(site.host.netnsPath);
  await assertReaches(other.netnsPath, { host: "10.92.0.1" });
});

Deno.test("the outside cannot open connections to a container by routing through the host", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  const a = await networks.attachments.attach(site.id("a"));
  await using _container = await serve(a.netnsPath);
  await site.outside.run("ip", "route", "add", SUBNET, "via", "10.91.0.1");
  await assertReaches(site.host.netnsPath, { host: a.address });
  await assertCutOff(site.outside.netnsPath, { host: a.address });
});

Deno.test("detach is idempotent and works without the network namespace", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  const id = site.id("a");
  await networks.attachments.attach(id);
  assert.equal((await site.traces()).veths, 1);
  await networks.attachments.detach(id);
  await networks.attachments.detach(id);
  assert.deepEqual(await site.traces(), NOTHING);
  await networks.attachments.attach(id);
  await site.host.run("ip", "netns", "delete", `hc-${id}`);
  // The kernel removes the interface asynchronously.
  await until("the veth is gone", async () => (await site.traces()).veths === 0);
  await networks.attachments.detach(id);
  assert.deepEqual(await site.traces(), NOTHING);
});

Deno.test("attach is idempotent and survives a restart of the agent", async () => {
  await using site = await Site.create();
  const before = site.networks();
  await before.host.ensureHost();
  const first = await before.attachments.attach(site.id("a"));
  const after = site.networks();
  assert.equal(await after.host.ensureHost(), true);
  assert.deepEqual(await after.attachments.attach(site.id("a")), first);
  assert.deepEqual(await after.attachments.get(site.id("a")), first);
  await after.attachments.check(site.id("a"));
});

Deno.test("every version of nft can read the sets of the containers' table", async () => {
  await using site = await Site.create();
  await site.networks().host.ensureHost();
  const { stdout } = await site.host.run("nft", "list", "ruleset");
  const declarations = [...stdout.matchAll(/^\t(?:set|map) \w+ \{\n\t\t(\w+) /gm)].map(([, how]) => how);
  // Administrators with an older nft must be able to list the table, too.
  assert.deepEqual(new Set(declarations), new Set(["typeof"]), stdout);
});

Deno.test("flushed rules are detected and restored for all containers", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  const a = await networks.attachments.attach(site.id("a"));
  await using _host = await serve(site.host.netnsPath);
  await site.host.run("nft", "flush", "ruleset");
  await assertReaches(a.netnsPath, { host: a.gateway, what: "open without the table" });
  await assert.rejects(networks.attachments.check(site.id("a")));
  assert.equal(await networks.host.ensureHost(), true);
  await assertCutOff(a.netnsPath, { host: a.gateway });
  await site.host.run("nft", "flush", "ruleset");
  await networks.attachments.attach(site.id("b"));
  await assertCutOff(a.netnsPath, { host: a.gateway, what: "put back by the next attach" });
});

Deno.test("a check of the rules during an attach finds them intact", async () => {
  await using site = await Site.create();
  const restored: boolean[] = [];
  const networks = site.networks({
    async writeSysctl(name, value) {
      if (name.endsWith("/rp_filter")) restored.push(await networks.host.ensureHost());
      return await site.host.writeSysctl(name, value);
    },
  });
  await networks.host.ensureHost();
  await networks.attachments.attach(site.id("a"));
  assert.deepEqual(restored, [false]);
});

Deno.test("twenty containers attached concurrently get unique addresses and leave no trace", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  const ids = Array.from({ length: 20 }, (_, index) => site.id(`n${index}`));
  const containers = await Promise.all(ids.map((id) => networks.attachments.attach(id)));
  assert.equal(new Set(containers.map((container) => container.address)).size, 20);
  assert.equal(await networks.host.ensureHost(), false);
  await Promise.all(ids.map((id) => networks.attachments.detach(id)));
  assert.deepEqual(await site.traces(), NOTHING);
});

Deno.test("a full subnet leaves nothing behind, and a further one works like the first", async () => {
  await using site = await Site.create();
  await site.addIpv6();
  // A VPN that captures the further subnet, and a firewall as Docker leaves it.
  await site.host.run(
    "sh",
    "-ec",
    `ip rule add priority 5000 lookup 52; ip route add unreachable 10.48.0.0/12 table 52
    iptables -P FORWARD DROP; ip6tables -P FORWARD DROP`,
  );
  const subnet = "192.168.127.0/28", further = "10.48.3.16/28";
  const networks = site.networks({ subnet });
  await networks.host.ensureHost();
  const [old, gone] = await Promise.all(
    Array.from({ length: 13 }, (_, index) => networks.attachments.attach(site.id(`n${index}`))),
  );
  await rejectsWith(
    networks.attachments.attach(site.id("over")),
    "exhausted",
    /over-.*no IP addresses available/,
  );
  const traces = await site.traces();
  assert.equal(traces.veths, 13);
  assert.equal((traces.records as string[]).length, 13);

  await networks.host.setPrivateNetworks({ networks: [{ members: [old.address, gone.address] }], views: [] });
  await networks.attachments.detach(site.id("n1"));
  const heir = await networks.attachments.attach(site.id("heir"));
  assert.equal(heir.address, gone.address);

  let claims = 0;
  networks.attachments.claimSubnet = () => (claims++, Promise.resolve(further));
  const [a, b] = await Promise.all(["a", "b"].map((name) => networks.attachments.attach(site.id(name))));
  assert.deepEqual(
    [claims, a.gateway, ...[a.address, b.address].sort()],
    [1, old.gateway, "10.48.3.18", "10.48.3.19"],
  );
  await using _member = await serve(old.netnsPath);
  await assertCutOff(heir.netnsPath, { host: old.address, what: "with the address of a former member" });
  const members = [old.address, a.address], targets = [{ address: "10.127.0.5", container: old.address }];
  await networks.host.setPrivateNetworks({
    networks: [{ members }],
    views: [{ containers: members, targets }],
  });
  await assertReaches(a.netnsPath, { host: targets[0].address, what: "a virtual address" });
  await using _outside = await serve(site.outside.netnsPath);
  await using _container = await serve(a.netnsPath);
  await assertReaches(old.netnsPath, { host: a.address, what: "a member in the further subnet" });
  await assertCutOff(b.netnsPath, { host: a.address, what: "a stranger in the further subnet" });
  for (const host of [OUTSIDE, `[${OUTSIDE_IPV6}]`]) await assertReaches(a.netnsPath, { host });
  assert.equal(await networks.host.ensureHost(), false);

  await site.host.run("nft", "flush", "ruleset");
  const next = site.networks({ subnet, furtherSubnets: [further] });
  await next.host.ensureHost();
  await next.attachments.check(site.id("a"));
  await assertReaches(a.netnsPath, { host: OUTSIDE, what: "the outside, with the next agent" });
  assert.equal((await next.attachments.attach(site.id("c"))).address, "10.48.3.20");
});

Deno.test("a missing plugin is reported with its search path before any change", async () => {
  await using site = await Site.create();
  const networks = site.networks({ cniPath: ["/nonexistent/a", "/nonexistent/b"] });
  await networks.host.ensureHost();
  await rejectsWith(
    networks.attachments.attach(site.id("a")),
    "precondition",
    /CNI plugin "host-local": it is not in \/nonexistent\/a, \/nonexistent\/b/,
  );
  assert.deepEqual(await site.traces(), NOTHING);
});

Deno.test("garbage collection cleans up an attach interrupted at any step", async () => {
  await using site = await Site.create();
  await site.networks().host.ensureHost();
  const live = await site.networks().attachments.attach(site.id("live"));
  const baseline = await site.traces();
  let step = 0;
  for (let isDone = false; !isDone; step++) {
    let count = 0;
    // Simulates an agent that is killed before or after the selected command: all later commands fail.
    for (const when of ["before", "after"]) {
      count = 0;
      const networks = site.networks({
        run: async (request) => {
          const mine = count++;
          if (mine > step || (mine === step && when === "before")) throw new Error("the agent is dead");
          const result = await site.host.runCommand(request);
          if (mine === step) throw new Error("the agent is dead");
          return result;
        },
      });
      const id = site.id(`s${step}${when}`);
      const outcome = await networks.attachments.attach(id).then(() => "attached", () => "failed");
      const next = site.networks();
      await next.host.ensureHost();
      await next.attachments.collectGarbage(() => Promise.resolve(new Set([site.id("live")])));
      assert.deepEqual(await site.traces(), baseline, `step ${step}, ${when}`);
      if (outcome === "attached") isDone = true;
    }
  }
  assert.ok(step > 2, `${step} steps`);
  assert.equal((await site.networks().attachments.attach(site.id("live"))).address, live.address);
});

Deno.test("garbage collection keeps live containers and removes orphaned leases", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  const kept = site.id("kept");
  await networks.attachments.attach(kept);
  const lost = site.id("lost");
  await networks.attachments.attach(lost);
  await Deno.remove(`${site.dir}/network/records/${lost}.json`);
  const attaching = networks.attachments.attach(site.id("new"));
  const garbage = await networks.attachments.collectGarbage(() =>
    Promise.resolve(new Set([kept, site.id("new")]))
  );
  await attaching;
  assert.equal(garbage.addresses, 1);
  const traces = await site.traces();
  assert.equal((traces.leases as string[]).length, 2);
  assert.equal(traces.elements, 6, "three sets name each veth");
  assert.equal(traces.netns, 2);
});

Deno.test("garbage collection removes partially written records and leases", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  const records = `${site.dir}/network/records`;
  await Deno.writeTextFile(`${records}/${site.id("cut")}.json.tmp`, "{");
  const leases = `${site.dir}/network/ipam/hypercore`;
  await Deno.mkdir(leases, { recursive: true });
  await Deno.writeTextFile(`${leases}/192.168.127.9`, "");
  await networks.attachments.collectGarbage(() => Promise.resolve(new Set()));
  assert.deepEqual([...Deno.readDirSync(records)], []);
  assert.deepEqual((await site.traces()).leases, []);
});

Deno.test("a lease that a power failure has emptied is removed with its network", async () => {
  await using site = await Site.create();
  const networks = site.networks(), id = site.id("a");
  await networks.host.ensureHost();
  const { address, netnsPath } = await networks.attachments.attach(id);
  await Deno.truncate(`${site.dir}/network/ipam/hypercore/${address}`);
  await runCommand({ program: "umount", args: [netnsPath], timeoutMs: DEADLINE_MS });
  await networks.attachments.collectGarbage(() => Promise.resolve(new Set([id])));
  assert.deepEqual((await site.traces()).leases, [address]);
  await networks.attachments.detach(id);
  assert.deepEqual((await site.traces()).leases, []);
});

Deno.test("an incomplete network namespace is replaced", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.host.ensureHost();
  await Deno.writeTextFile(`/run/netns/hc-${site.id("a")}`, "");
  const container = await networks.attachments.attach(site.id("a"));
  assert.ok(container.address);
  await networks.attachments.detach(site.id("a"));
  assert.deepEqual(await site.traces(), NOTHING);
});

Deno.test("invalid ids are rejected", async () => {
  await using site = await Site.create();
  for (const id of ["../../etc/shadow", "", "a/b", "-x", "a b"]) {
    assert.throws(() => site.networks().attachments.attach(id), /Cannot use network id/);
  }
});
