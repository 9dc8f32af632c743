import assert from "node:assert/strict";
import type { ContainerNetwork } from "./contract.ts";
import type { NetworkRules } from "../contract/network_rules.ts";
import { assertCutOff, assertReaches, OUTSIDE, serve, Site } from "./testing.ts";

/** Creates a site with an outside machine that serves on 8080 and 9090. */
async function openSite() {
  await using stack = new AsyncDisposableStack();
  const site = stack.use(await Site.create());
  stack.use(await serve(site.outside.netnsPath, 8080));
  stack.use(await serve(site.outside.netnsPath, 9090));
  const networks = site.networks();
  await networks.host.ensureHost();
  const owned = stack.move();
  return { site, networks, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}

/** Asserts that a container reaches exactly these ports of the outside machine. */
async function reaches(container: ContainerNetwork, ports: readonly number[], what?: string): Promise<void> {
  await Promise.all([8080, 9090].map((port) => {
    const target = { host: OUTSIDE, port, what };
    const { netnsPath } = container;
    return ports.includes(port) ? assertReaches(netnsPath, target) : assertCutOff(netnsPath, target);
  }));
}

const ONLY_8080: NetworkRules = {
  egress: [{ cidr: `${OUTSIDE}/32`, protocol: "tcp", ports: [{ from: 8000, to: 8080 }] }],
};

Deno.test("egress rules restrict a container and no others", async () => {
  await using opened = await openSite();
  const { site, networks } = opened;
  const free = await networks.attachments.attach(site.id("free"));
  const limited = await networks.attachments.attach(site.id("limited"), { rules: ONLY_8080 });
  const closed = await networks.attachments.attach(site.id("closed"), { rules: { egress: [] } });
  const elsewhere = await networks.attachments.attach(site.id("else"), {
    rules: { egress: [{ cidr: "10.92.0.0/16", protocol: "any" }, { cidr: "0.0.0.0/0", protocol: "udp" }] },
  });
  await reaches(free, [8080, 9090]);
  await reaches(limited, [8080]);
  await reaches(closed, []);
  await reaches(elsewhere, []);
  await networks.attachments.check(site.id("limited"));
  assert.equal(await networks.host.ensureHost(), false, "the table is as it should be");
});

Deno.test("a container without egress still responds on its allowed ports", async () => {
  await using opened = await openSite();
  const { site, networks } = opened;
  const container = await networks.attachments.attach(site.id("a"), {
    rules: { egress: [], ingressPorts: [{ from: 8080, to: 8081 }] },
  });
  await using _open = await serve(container.netnsPath, 8080);
  await using _shut = await serve(container.netnsPath, 9090);
  await assertReaches(site.host.netnsPath, { host: container.address });
  await assertCutOff(site.host.netnsPath, { host: container.address, port: 9090 });
  const shut = await networks.attachments.attach(site.id("b"), { rules: { ingressPorts: [] } });
  await using _none = await serve(shut.netnsPath, 8080);
  await assertCutOff(site.host.netnsPath, { host: shut.address });
  await reaches(shut, [8080, 9090]);
});

Deno.test("rules are removed with their container and do not affect later ones", async () => {
  await using opened = await openSite();
  const { site, networks } = opened;
  const chains = async () => (await site.host.run("nft", "list", "ruleset")).stdout.match(/gress_\d+/g) ?? [];
  const limited = await networks.attachments.attach(site.id("a"), {
    rules: { ...ONLY_8080, ingressPorts: [] },
  });
  assert.notDeepEqual(await chains(), []);
  await networks.attachments.detach(site.id("a"));
  assert.deepEqual(await chains(), []);
  // host-local assigns addresses in ascending order; without this file it starts with the first one again.
  await Deno.remove(`${site.dir}/network/ipam/hypercore/last_reserved_ip.0`);
  const next = await site.networks().attachments.attach(site.id("b"));
  assert.equal(next.address, limited.address);
  await reaches(next, [8080, 9090]);
});

Deno.test("rules are restored after an agent restart and a firewall flush", async () => {
  await using opened = await openSite();
  const { site, networks } = opened;
  const id = site.id("a");
  const container = await networks.attachments.attach(id, { rules: ONLY_8080 });
  const restarted = site.networks();
  assert.equal(await restarted.host.ensureHost(), true);
  await reaches(container, [8080]);
  assert.equal(await restarted.host.ensureHost(), false);
  await site.host.run("nft", "flush", "ruleset");
  await reaches(container, [], "without the table there is no masquerading either");
  assert.equal(await restarted.host.ensureHost(), true);
  await reaches(container, [8080]);
  await site.host.run("nft", "flush", "ruleset");
  await restarted.attachments.attach(site.id("b"));
  await reaches(container, [8080], "put back by the next attach");
});

Deno.test("changes to a container's chain are detected and reverted", async () => {
  await using opened = await openSite();
  const { site, networks } = opened;
  await networks.attachments.attach(site.id("same-rules"), { rules: ONLY_8080 });
  const container = await networks.attachments.attach(site.id("a"), { rules: ONLY_8080 });
  await networks.attachments.check(site.id("a"));
  const chain = ["inet", "hypercore_192_168_127_0_24", `egress_${container.address.replaceAll(".", "_")}`];
  await site.host.run("nft", "insert", "rule", ...chain, "accept");
  await reaches(container, [8080, 9090]);
  await assert.rejects(networks.attachments.check(site.id("a")), /isolation rules are not in place/);
  assert.equal(await networks.host.ensureHost(), true);
  await reaches(container, [8080]);
  await site.host.run("nft", "flush", "map", chain[0], chain[1], "egress");
  assert.equal(await networks.host.ensureHost(), true);
  await reaches(container, [8080]);
});

Deno.test("a running container's rules can be changed", async () => {
  await using opened = await openSite();
  const { site, networks } = opened;
  const id = site.id("a");
  const container = await networks.attachments.attach(id);
  await networks.attachments.setRules(id, ONLY_8080);
  await reaches(container, [8080]);
  assert.equal(await networks.host.ensureHost(), false);
  await networks.attachments.setRules(id, { egress: [] });
  await reaches(container, []);
  assert.deepEqual(await networks.attachments.attach(id, { rules: ONLY_8080 }), container);
  await reaches(container, [8080]);
  await networks.attachments.setRules(id, undefined);
  await reaches(container, [8080, 9090]);
  assert.equal(await networks.host.ensureHost(), false);
  await assert.rejects(networks.attachments.setRules(site.id("none"), undefined), /has no network/);
});

Deno.test("restored rules apply to connections opened without them", async () => {
  await using opened = await openSite();
  const { site, networks } = opened;
  const container = await networks.attachments.attach(site.id("a"));
  await using _host = await serve(site.host.netnsPath);
  await site.outside.run(
    "nft",
    "add table ip probe; add chain ip probe in { type filter hook prerouting priority 0; }; " +
      "add rule ip probe in ip saddr 10.91.0.1 udp dport 9 counter",
  );
  // The kernel tracks connections only while a rule depends on their state.
  await site.host.run(
    "nft",
    "flush ruleset; add table ip other; add chain ip other in { type filter hook prerouting priority 0; }; " +
      "add rule ip other in ct state new counter",
  );
  // Opens a TCP and a UDP connection, and uses them again after a line on stdin.
  const script =
    `exec 3<>/dev/tcp/${container.gateway}/8080 4>/dev/udp/${OUTSIDE}/9; echo one >&4; echo open; read; ` +
    "echo two >&4; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; timeout 1 head -n 1 <&3; echo end";
  const child = site.host.spawn("nsenter", [`--net=${container.netnsPath}`, "bash", "-c", script], {
    stdin: "piped",
    stdout: "piped",
  });
  const output = child.stdout.pipeThrough(new TextDecoderStream()).getReader();
  assert.equal((await output.read()).value, "open\n");
  assert.equal(await networks.host.ensureHost(), true);
  const input = child.stdin.getWriter();
  await input.write(new TextEncoder().encode("\n"));
  assert.equal((await output.read()).value, "end\n", "the host does not answer any more");
  await input.close();
  await output.cancel();
  const { stdout } = await site.outside.run("nft", "list", "table", "ip", "probe");
  assert.match(stdout, /packets 1 /);
});
