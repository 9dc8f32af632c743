import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { until } from "../../tests/support/until.ts";
import { runCommand } from "../lib/command.ts";
import { SleepRules } from "../network/sleep/rules.ts";
import { parseSubnet } from "../network/subnet.ts";
import { Site, SUBNET } from "../network/testing.ts";
import { findHostLeftovers, hasContainers } from "./host_leftovers.ts";

async function sh(script: string): Promise<void> {
  const { code, stderr } = await runCommand({ program: "sh", args: ["-ec", script], timeoutMs: 60_000 });
  assert.equal(code, 0, stderr);
}

Deno.test("removing an agent's traces restores the machine, and keeps its data", async () => {
  await using stack = new AsyncDisposableStack();
  const site = stack.use(await Site.create());
  const { host, dir } = site;
  const namespace = site.id("hc-traces");
  const stateDir = `/run/hypercore-${namespace}`;
  const hierarchy = existsSync("/sys/fs/cgroup/cgroup.procs") ? "/sys/fs/cgroup" : "/sys/fs/cgroup/pids";
  const cgroup = `${hierarchy}/${namespace}`;
  stack.defer(() =>
    sh(
      `umount -q '${stateDir}/a volume' || true; rmdir '${stateDir}/a volume' ${stateDir} ${cgroup}/a ${cgroup} || true`,
    )
  );
  await host.run("sh", "-c", "iptables -A FORWARD -s 10.9.0.0/16 -j ACCEPT; iptables -A INPUT -j ACCEPT");
  await host.run("sh", "-c", "iptables -A OUTPUT -j ACCEPT");
  for (const chain of ["PREROUTING", "OUTPUT", "POSTROUTING"]) {
    await host.run("iptables", "-t", "mangle", "-A", chain, "-j", "ACCEPT");
  }
  const listings =
    "nft --stateless list ruleset; iptables -S; ip6tables -S; ip -4 -o address; ip -4 route show table all; ip -4 rule; ip -4 netconf";
  const network = async () =>
    (await host.run("sh", "-c", `{ ${listings}; } | sed s/linkdown.// | sort`)).stdout;
  const before = await network();

  const furtherSubnets = ["10.48.2.0/24"], networks = site.networks({ furtherSubnets });
  await networks.host.ensureHost();
  const guest = await networks.attachments.attach(site.id("a"));
  await networks.host.setPrivateNetworks({ networks: [{ members: [guest.address] }], views: [] });
  await networks.host.setPeerSubnets(["10.48.1.0/24"]);
  await new SleepRules({ subnet: { ...parseSubnet(SUBNET), further: furtherSubnets }, run: host.runCommand })
    .ensureQueueRules();
  await sh(`mkdir -p '${stateDir}/a volume' ${cgroup}/a ${dir}/volume; echo kept >${dir}/volume/file
    mount --bind ${dir}/volume '${stateDir}/a volume'`);
  const process = host.spawn("sleep", ["600"]);
  try {
    await Deno.writeTextFile(`${cgroup}/a/cgroup.procs`, `${process.pid}`);
    assert.equal(await hasContainers(namespace), true);
  } finally {
    process.kill("SIGKILL");
    await process.status;
  }
  assert.equal(await hasContainers(namespace), false);

  // The profile of the machine is shared with the agents of other tests.
  const appArmor = { isLoaded: () => false, unload: () => Promise.resolve() };
  const options = {
    dataDir: dir,
    stateDir,
    containerdNamespace: namespace,
    subnet: SUBNET,
    furtherSubnets,
    run: host.runCommand,
    writeSysctl: host.writeSysctl,
    appArmor,
  };
  for (const trace of await findHostLeftovers(options)) await trace.remove();
  let after = "";
  await until(() => `the network is as before:\n${after}`, async () => (after = await network()) === before);
  assert.deepEqual([stateDir, cgroup, guest.netnsPath].filter((path) => existsSync(path)), []);
  assert.equal(await Deno.readTextFile(`${dir}/volume/file`), "kept\n");
  assert.deepEqual(await findHostLeftovers(options), []);
  assert.deepEqual(
    await findHostLeftovers({ ...options, stateDir: "/run/netns" }),
    [],
    "others use this directory",
  );
});
