import assert from "node:assert/strict";
import { TestHost } from "../../tests/support/host.ts";
import { assertCutOff, assertReaches, OUTSIDE, serve, Site } from "./testing.ts";

/** Address of a machine in the node's private LAN. */
const PRIVATE = "10.92.0.2";

Deno.test("a node routes for its containers, and for others only as it would without them", async (t) => {
  await using site = await Site.create();
  await using lan = await TestHost.create();
  const { host, outside: stranger } = site;
  const sh = (script: string) => host.run("sh", "-ec", script);
  const { interface: toLan } = await host.connect(lan, {
    address: "10.92.0.1",
    peerAddress: PRIVATE,
    isDefault: false,
  });
  await lan.run("ip", "route", "add", "default", "via", "10.92.0.1");
  await stranger.run("ip", "route", "add", "default", "via", "10.91.0.1");
  await using _private = await serve(lan.netnsPath);
  await using _outside = await serve(stranger.netnsPath);
  /** Starts an agent, on a machine whose forwarding was turned off before `script`. */
  const boot = async (script = "") => {
    await sh(`sysctl -qw net.ipv4.ip_forward=1 net.ipv4.ip_forward=0; ${script}`);
    const networks = site.networks();
    await networks.host.ensureHost();
    return networks;
  };
  let networks = await boot();
  const container = await networks.attachments.attach(site.id("a"));

  await t.step("a router stays one, and so does a machine that becomes one", async () => {
    networks = await boot("sysctl -qw net.ipv4.ip_forward=1");
    await assertReaches(stranger.netnsPath, { host: PRIVATE });
    networks = await boot();
    await sh("sysctl -qw net.ipv4.ip_forward=1");
    assert.equal(await networks.host.ensureHost(), false, "nothing was damaged");
    await assertReaches(stranger.netnsPath, { host: PRIVATE });
  });

  await t.step("other machines route no stranger, also after a flush and a restart", async () => {
    await boot();
    await sh("nft flush ruleset");
    networks = site.networks();
    await networks.host.ensureHost();
    for (const to of [PRIVATE, OUTSIDE]) await assertReaches(container.netnsPath, { host: to });
    await Promise.all([
      assertCutOff(stranger.netnsPath, { host: PRIVATE }),
      assertCutOff(lan.netnsPath, { host: OUTSIDE }),
    ]);
    assert.equal(await networks.host.ensureHost(), false);
  });

  await t.step("a stranger with a container's address is not masqueraded into the LAN", async () => {
    const chain = "add table ip probe; add chain ip probe in { type filter hook input priority 0; }";
    await lan.run("nft", `${chain}; add rule ip probe in tcp dport 9 counter`);
    await sh(
      "sysctl -qw net.ipv4.conf.all.rp_filter=0; for f in /proc/sys/net/ipv4/conf/up*/rp_filter; do echo 0 >$f; done",
    );
    const packets = async () =>
      Number(/packets (\d+)/.exec((await lan.run("nft", "list", "ruleset")).stdout)![1]);
    await assertCutOff(container.netnsPath, { host: PRIVATE, port: 9 });
    const before = await packets();
    assert.ok(before > 0);
    await stranger.run(
      "sh",
      "-ec",
      `ip address add 192.168.127.99 dev lo; ip route add ${PRIVATE} via 10.91.0.1 src 192.168.127.99`,
    );
    await assertCutOff(stranger.netnsPath, { host: PRIVATE, port: 9 });
    await stranger.run("ip", "route", "delete", PRIVATE);
    assert.equal(await packets(), before);
  });

  await t.step("programs that translate addresses, such as Docker, keep working", async () => {
    await sh(`iptables -t nat -A POSTROUTING -s ${PRIVATE} -j MASQUERADE
      iptables -t nat -A PREROUTING -p tcp --dport 8081 -j DNAT --to ${PRIVATE}:8080`);
    await assertReaches(lan.netnsPath, { host: OUTSIDE });
    await assertReaches(stranger.netnsPath, { host: "10.91.0.1", port: 8081 });
    await assertCutOff(stranger.netnsPath, { host: PRIVATE });
    await sh("iptables -t nat -F");
  });

  await t.step("an interface that forwarded before keeps doing so", async () => {
    await boot(`sysctl -qw net/ipv4/conf/${toLan}/forwarding=1`);
    await site.networks().host.ensureHost();
    await assertReaches(lan.netnsPath, { host: OUTSIDE });
    await assertCutOff(stranger.netnsPath, { host: PRIVATE });
  });
});
