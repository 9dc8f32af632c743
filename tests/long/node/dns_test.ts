import assert from "node:assert/strict";
import { stopProxies } from "../../../agent/proxy/process/child.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestHost } from "../../support/host.ts";
import { TestLan } from "../../support/lan.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { ownEtcFiles, startDnsmasq } from "../../support/machine_names.ts";
import { until } from "../../support/until.ts";

const IMAGE = "test/web:1";
const SPAWN = ["--image-ref", IMAGE, "--mem", "64"];

/** Returns the name servers in a workload's resolv.conf; `undefined` while it does not run. */
async function nameServers(agent: LiveAgent, id: string): Promise<string[] | undefined> {
  const { code, out } = await agent.cli(["exec", id, "cat", "/etc/resolv.conf"]);
  return code === 0 ? [...out.matchAll(/^nameserver (.*)$/gm)].map(([, server]) => server) : undefined;
}

Deno.test("workloads use their own name servers or the agent's, also after a power cut", async () => {
  await using agent = await LiveAgent.start({ flags: ["--dns", "10.2.2.2"] });
  await agent.load(busyboxImage(), IMAGE);
  const plain = await agent.spawn(...SPAWN);
  const own = await agent.spawn(...SPAWN, "--dns", "10.4.4.4", "--dns", "10.4.4.5");
  const box = await agent.spawn(...SPAWN, "--network", "internet-only", "--ttl", "1h");
  const expiresAt = (await agent.ok("extend", box, "--ttl", "2h")).trim();
  const check = async () => {
    await until("all run", async () => (await agent.list()).every(({ status }) => status === "running"));
    assert.deepEqual(await nameServers(agent, plain), ["10.2.2.2"]);
    assert.deepEqual(await nameServers(agent, own), ["10.4.4.4", "10.4.4.5"]);
    assert.deepEqual(await nameServers(agent, box), ["192.168.127.1"]);
    assert.equal(JSON.parse(await agent.ok("inspect", box, "--json")).expiresAt, expiresAt);
  };
  await check();
  await agent.killMachine();
  await agent.run();
  await check();
});

Deno.test("after a power cut, a service reaches its database at once, although another node stays off", async () => {
  await using cluster = await LiveCluster.start(2, { spareHosts: 1, flags: ["--dns", TestLan.address(2)] });
  // Without a name server that denies the name, a client asks again until the node knows it.
  startDnsmasq(cluster.lan.hosts[2], { domain: "lan.test", address: "192.0.2.5" });
  const [agent] = cluster.agents, file = `${agent.dir}/compose.yaml`;
  await agent.load(busyboxImage(), IMAGE);
  const db = { image: IMAGE, deploy: { placement: { constraints: ["node.hostname == n1"] } } };
  const web = {
    ...db,
    command: ["sh", "-c", "wget -qO /dev/null http://db:8080; echo result $$?; exec sleep 1d"],
    depends_on: ["db"],
  };
  await Deno.writeTextFile(file, JSON.stringify({ name: "shop", services: { db, web } }));
  await agent.ok("deploy", "--yes", "-f", file);
  const results = async () => (await agent.cli(["logs", "shop/web"])).out.match(/result \d+/g) ?? [];
  await until("it has connected", async () => (await results()).length === 1);
  await Promise.all(cluster.agents.map((each) => each.killMachine()));
  await agent.loseState();
  await agent.host.run("nft", "flush", "ruleset");
  await agent.run();
  await until("it has connected again", async () => (await results()).length === 2);
  const { out, err } = await agent.cli(["logs", "shop/web"]);
  assert.deepEqual(await results(), ["result 0", "result 0"], out + err);
});

Deno.test("every workload resolves what its machine resolves", async (t) => {
  await using host = await TestHost.create({ ownMounts: true });
  await using outside = await TestHost.create();
  const link = await outside.connect(host, { address: "10.5.5.5", peerAddress: "10.5.5.1" });
  await host.run("ip", "address", "add", "fe80::1/64", "dev", link.peerInterface, "nodad");
  await outside.run("ip", "address", "add", "fe80::5/64", "dev", link.interface, "nodad");
  startDnsmasq(outside, { domain: "lan.test", address: "192.0.2.5" });
  // Only the machine's stub knows the names of its VPN.
  const stub = startDnsmasq(host, { domain: "vpn.test", address: "192.0.2.7" });
  const dir = await Deno.makeTempDir(), policy = `${dir}/policy.json`;
  await Deno.chmod(dir, 0o711);
  await using agent = await LiveAgent.prepare({ host, dir, flags: ["--cluster-policy", policy] });
  const setPolicy = (network?: object) =>
    Deno.writeTextFile(policy, JSON.stringify({ name: "site", mode: "enforce", network }));
  await setPolicy();
  // With systemd-resolved, /etc/resolv.conf is a link to stub-resolv.conf, which must exist for the bind mount.
  const script = "mount -t tmpfs tmpfs /run && mkdir -p $0 && touch $0/stub-resolv.conf && " +
    "echo nameserver 10.5.5.5 >$0/resolv.conf";
  await host.run("sh", "-c", script, "/run/systemd/resolve");
  const hosts = "127.0.1.1 own.vpn.test\n192.0.2.9 nas.test\n2001:db8::9 nas.test\n";
  await ownEtcFiles(host, {
    dir,
    files: { "resolv.conf": "nameserver 127.0.0.53\nsearch vpn.test\n", hosts },
  });
  await until("the stub runs", () => host.run("getent", "hosts", "a.vpn.test").catch(() => false));
  await agent.run();
  await agent.load(busyboxImage(), IMAGE);
  await agent.ok("node", "allow", "--data-dir", agent.dataDir, "host-network");
  const farewell = 'trap "nslookup -type=a bye.lan.test.; exit" TERM; sleep 9999 & wait';
  const [plain, member, onHost, edited] = await Promise.all([
    agent.spawn(...SPAWN, "--", "sh", "-c", farewell),
    agent.spawn(...SPAWN, "--network", "lab"),
    agent.spawn(...SPAWN, "--network", "host"),
    agent.spawn(...SPAWN),
  ]);
  const lookUp = async (id: string, name: string) => (await agent.cli(["exec", id, "nslookup", name])).out;
  const allResolve = (name: string, address: string) =>
    Promise.all(
      [plain, member, onHost].map((id) =>
        until(`${id} resolves ${name}`, async () => (await lookUp(id, name)).includes(address))
      ),
    );

  await t.step(
    "through a stub on loopback, with its search domain, also in a job's first moment",
    async () => {
      assert.deepEqual(await nameServers(agent, plain), ["192.168.127.1"]);
      await allResolve("wiki", "192.0.2.7");
      assert.match(
        await agent.ok("run", "--rm", IMAGE, "nslookup", "-type=a", "a.vpn.test."),
        /192\.0\.2\.7/,
      );
    },
  );

  await t.step("the names in its hosts file, except those of loopback addresses", async () => {
    for (const id of [plain, member]) {
      assert.match(await lookUp(id, "nas.test."), /^(?=[^]*192\.0\.2\.9)[^]*2001:db8::9/);
    }
    assert.doesNotMatch(await lookUp(plain, "own.vpn.test."), /127\.0\.1\.1/);
  });

  await t.step("with internet-only, without the names in that file", async () => {
    const box = await agent.spawn(...SPAWN, "--network", "internet-only");
    assert.match(await lookUp(box, "a.vpn.test."), /192\.0\.2\.7/);
    assert.doesNotMatch(await lookUp(box, "nas.test."), /192\.0\.2\.9/);
  });

  await t.step("egress rules that exclude the node lead to the servers behind the stub", async () => {
    const egress = [{ cidr: "10.5.5.5/32", protocol: "udp", ports: [53] }];
    await setPolicy({ egress });
    agent.signal("SIGHUP");
    await until("it resolves", async () => (await nameServers(agent, plain))?.join() === "10.5.5.5");
    assert.match(await lookUp(plain, "a.lan.test."), /192\.0\.2\.5/);
    await setPolicy();
    agent.signal("SIGHUP");
    await until(
      "it asks the node",
      async () => (await nameServers(agent, plain))?.join() === "192.168.127.1",
    );
  });

  await t.step("after a change to a link-local IPv6 server, unless it has edited its file", async () => {
    await agent.ok("exec", edited, "sh", "-c", "echo nameserver 10.9.9.9 >>/etc/resolv.conf");
    await Deno.writeTextFile(
      `${dir}/resolv.conf`,
      `nameserver fe80::5%${link.peerInterface}\nsearch lan.test\n`,
    );
    await allResolve("printer", "192.0.2.5");
    assert.deepEqual(await nameServers(agent, edited), ["192.168.127.1", "10.9.9.9"]);
  });

  await t.step("while it stops", async () => {
    await agent.ok("stop", plain);
    assert.match(await agent.ok("logs", plain), /192\.0\.2\.5/);
  });

  await t.step("without agent and proxy, by the servers that it reaches itself", async () => {
    await Deno.writeTextFile(`${dir}/resolv.conf`, "nameserver 10.5.5.5\n");
    const [pid] = agent.workloadPids(await agent.spawn(...SPAWN));
    await agent.end("SIGKILL");
    await stopProxies(agent.stateDir);
    stub.kill();
    await stub.status;
    // Unlike nslookup, ping resolves as the C library does.
    const script = "ping -c 1 -W 1 a.lan.test 2>&1 || true";
    assert.match(
      (await host.run("nsenter", "-t", `${pid}`, "-n", "-m", "/bin/sh", "-c", script)).stdout,
      /192\.0\.2\.5/,
    );
  });
});
