import assert from "node:assert/strict";
import { TestHost } from "../../../tests/support/host.ts";
import { until } from "../../../tests/support/until.ts";
import { removeIfEmpty } from "../../containerd/shim_cgroup.ts";
import { findHostLeftovers } from "../../machine/host_leftovers.ts";
import { TUNNEL_KINDS, type TunnelKind } from "./contract.ts";
import { TestEnd } from "./testing.ts";
import { MAX_KEPT_ALIVE } from "./wireguard.ts";

/** Returns two ends without peers, at 10.1.0.2 and 10.2.0.2, and the router between them. */
async function twoEnds(stack: AsyncDisposableStack, kind: TunnelKind) {
  const router = stack.use(await TestHost.create());
  await router.run(
    "sysctl",
    "net.ipv4.ip_forward=1",
    "net.ipv6.conf.all.forwarding=1",
    "net.ipv6.conf.default.accept_dad=0",
  );
  const ends = [], uplinks = [];
  for (const n of [1, 2]) {
    const machine = stack.use(await TestHost.create()), host = `10.${n}.0.2`;
    const link = await machine.connect(router, { address: host, peerAddress: `10.${n}.0.1` });
    await sh(router, `ip address add fd0${n}::1/64 dev ${link.peerInterface}`);
    await sh(
      machine,
      `ip address add fd0${n}::2/64 dev ${link.interface} nodad; ip route add default via fd0${n}::1`,
    );
    ends.push(stack.use(await TestEnd.create(machine, { n, kind, host })));
    uplinks.push(link.interface);
  }
  return { a: ends[0], b: ends[1], router, uplinks };
}

async function sh(host: TestHost, script: string): Promise<string> {
  return (await host.run("sh", "-ec", script)).stdout;
}

function reaches(from: TestEnd, to: TestEnd) {
  return until(() => `a full-size packet passes; ${from.tunnel.failure}`, () => from.echo(to));
}

async function join(a: TestEnd, b: TestEnd): Promise<void> {
  await b.set({ peers: [a.peer] });
  await a.set({ peers: [b.peer] });
  await reaches(a, b);
}

/** Adds a rule to the router until the result is disposed. */
async function withRule(router: TestHost, type: string, rule: string): Promise<AsyncDisposable> {
  await router.run(
    "nft",
    `table ip lab { chain lab { type ${type} hook postrouting priority 100; ${rule}; }; }`,
  );
  await router.run("conntrack", "-F");
  return {
    [Symbol.asyncDispose]: async () => void await sh(router, "nft delete table ip lab; conntrack -F"),
  };
}

for (const kind of TUNNEL_KINDS) {
  Deno.test(`two nodes are connected by ${kind}`, async (t) => {
    await using stack = new AsyncDisposableStack();
    const { a, b, router, uplinks } = await twoEnds(stack, kind);
    const full = { wireguard: 1420, vxlan: 1450 }[kind];
    await join(a, b);

    await t.step("peers are routed from the gateway, and nothing else is", async () => {
      assert.equal(await reaches(b, a), full);
      assert.match(await sh(a.machine, "ip route get 10.48.2.9"), /dev hc-tunnel src 10.48.1.1/);
      // The next agent removes a route of its protocol that the plan lacks.
      await sh(a.machine, "ip route add unreachable 10.48.0.0/12 proto 104 metric 30001");
      await a.restart();
      await a.set();
      assert.match(await sh(a.machine, "ip route get 10.48.3.9"), /via 10.1.0.1/);
    });

    await t.step("probes find what a network passes, whatever the route's MTU", async () => {
      await a.set({ peers: [{ ...b.peer, mtu: 1000 }] });
      await using _narrow = await withRule(router, "filter", "ip length > 1400 drop");
      await until("the MTU is found", async () => await a.echo(b, [full, 1344 + 32, 1312, 576]) === 1312);
    });

    await t.step("the next agent adopts the tunnel without a change", async () => {
      await a.restart();
      await a.set({ peers: [b.peer] });
      assert.deepEqual(a.changes, []);
      assert.match(await sh(a.machine, "ip route get 10.48.2.9"), /mtu 1000/);
    });

    await t.step("what another program removes is restored", async () => {
      for (const damage of ["link delete hc-tunnel", "link set hc-tunnel down", "route flush proto 104"]) {
        await sh(a.machine, `ip ${damage}`);
        await until("the route is back", () => sh(a.machine, "ip route show 10.48.2.0/24"));
        await reaches(a, b);
      }
    });

    await t.step("one more peer among 4,000 changes only its own entries", async () => {
      const [last, ...many] = Array.from({ length: 4_000 }, (_, n) => ({
        subnet: `10.${48 + (n + 3 >> 8)}.${n + 3 & 255}.0/24`,
        host: `10.3.${n >> 8}.${n & 255}`,
        port: 7947,
        publicKey: crypto.getRandomValues(new Uint8Array(32)).toBase64(),
      }));
      assert.ok(many.length > MAX_KEPT_ALIVE);
      await a.set({ peers: [b.peer, ...many], isBehindNat: kind === "wireguard" });
      assert.ok(!a.changes.includes("PersistentKeepalive=25"));
      await a.set({ peers: [b.peer, ...many, last] });
      assert.equal(a.changes.length, { wireguard: 7, vxlan: 3 }[kind]);
      await reaches(b, a);
      await a.set({ peers: [last], isBehindNat: false });
    });

    await t.step("packets of a former peer do not come out of the tunnel", async () => {
      await a.machine.run(
        "nft",
        'table ip lab { chain lab { type filter hook prerouting priority raw; iifname "hc-tunnel" counter; }; }',
      );
      assert.equal(await b.echo(a), 0);
      assert.match(await sh(a.machine, "nft list table ip lab"), /packets 0 /);
      await join(a, b);
      assert.doesNotMatch(await sh(a.machine, "nft list table ip lab"), /packets 0 /);
    });

    await t.step("the nodes move to IPv6 addresses and a smaller MTU", async () => {
      await sh(router, "sysctl net.ipv4.ip_forward=0");
      await sh(a.machine, `ip link set ${uplinks[0]} mtu 1400`);
      a.plan = { ...a.plan, host: "fd01::2" };
      b.plan = { ...b.plan, host: "fd02::2" };
      await join(a, b);
      assert.equal(a.tunnel.mtu, { wireguard: 1312, vxlan: 1330 }[kind]);
      await a.restart();
      await a.set();
      assert.deepEqual(a.changes, []);
    });

    await t.step("without peers nothing is left", async () => {
      await a.set({ peers: [], reserved: [] });
      assert.doesNotMatch(await sh(a.machine, "ip link; ip route; nft list tables"), /tunnel|10\.48/);
      await until(
        "no process is left",
        async () => await sh(router, `ip netns pids ${a.machine.name}`) === "",
      );
    });
  });
}

Deno.test("WireGuard reaches a node behind NAT, also after a restart of the agent", async () => {
  await using stack = new AsyncDisposableStack();
  const { a, b, router } = await twoEnds(stack, "wireguard");
  stack.use(await withRule(router, "nat", "ip saddr 10.1.0.2 masquerade random"));
  a.plan = { ...a.plan, host: "10.2.0.1", isBehindNat: true };
  await join(a, b);
  assert.ok(a.changes.includes("PersistentKeepalive=25"));
  await b.restart();
  await b.set();
  assert.deepEqual(b.changes, []);
  await reaches(b, a);
});

Deno.test("a missing package or a taken port is one error, and a lone node has none", async () => {
  await using stack = new AsyncDisposableStack();
  const { a, b } = await twoEnds(stack, "wireguard");
  let isInstalled = false;
  await a.restart({ hasProgram: (name) => name !== "wg" || isInstalled });
  await a.set();
  await assert.rejects(a.set({ peers: [b.peer] }), /lacks wg; run "apt-get install .* wireguard-tools"$/);
  await assert.rejects(sh(a.machine, "ip route get 10.48.2.9"), /No route to host/);
  await sh(b.machine, `ip link add other up type vxlan id 1 dstport ${b.plan.port}`);
  await assert.rejects(b.set({ peers: [a.peer] }), /on UDP port 7949: .*in use/);
  isInstalled = true;
  await sh(b.machine, "ip link delete other");
  await until("both ends work", () => (a.tunnel.failure ?? b.tunnel.failure) === undefined);
  await reaches(a, b);
});

Deno.test("wireguard-go has its own cgroup, is started again, and ends at uninstall", async () => {
  await using stack = new AsyncDisposableStack();
  const cgroup = stack.adopt(`hc-test-${crypto.randomUUID()}`, removeIfEmpty);
  const { a, b, router } = await twoEnds(stack, "wireguard");
  const daemons = async () =>
    (await sh(
      router,
      `for pid in $(ip netns pids ${a.machine.name}); do ps -o pid=,comm= $pid || true; done`,
    ))
      .match(/\d+(?= wireguard-go)/g) ?? [];
  await a.restart({ cgroup });
  await join(a, b);
  const pids = await daemons();
  assert.equal(pids.length, /hc-tunnel/.test(await sh(a.machine, "ip link show type wireguard")) ? 0 : 1);
  for (const pid of pids) {
    assert.ok(Deno.readTextFileSync(`/proc/${pid}/cgroup`).includes(cgroup));
    Deno.kill(Number(pid), "SIGKILL");
    await until("another one runs", async () => (await daemons()).some((each) => each !== pid));
  }
  await reaches(a, b);

  await a.restart();
  const traces = await findHostLeftovers({
    dataDir: `/${cgroup}`,
    stateDir: `/${cgroup}`,
    containerdNamespace: `${cgroup}-containers`,
    subnet: a.peer.subnet,
    run: a.machine.runCommand,
    appArmor: { isLoaded: () => false, unload: () => Promise.resolve() },
  });
  for (const trace of traces) await trace.remove();
  assert.doesNotMatch(await sh(a.machine, "ip link; ip route"), /tunnel|10\.48/);
  await until("it has ended", async () => (await daemons()).length === 0);
});
