import assert from "node:assert/strict";
import { until } from "../../tests/support/until.ts";
import { assertReaches, OUTSIDE, serve, Site, SUBNET } from "./testing.ts";

/** Watches the networks of a site from a process in its host's network namespace, whose events only such a process receives. */
function watchInside(site: Site): AsyncDisposable {
  const module = (path: string) => JSON.stringify(new URL(path, import.meta.url));
  const script = `import { containerNetworks } from ${module("./mod.ts")};
    import { MountCalls } from ${module("../userns/mount_calls.ts")};
    import { silentLog } from ${module("../lib/log.ts")};
    const networks = containerNetworks({
      dataDir: "${site.dir}", subnet: "${SUBNET}", cniPath: [], mounts: new MountCalls(), log: silentLog,
    });
    await networks.host.ensureHost();
    networks.host.watch();`;
  const child = site.host.spawn(Deno.execPath(), ["eval", script]);
  return {
    async [Symbol.asyncDispose]() {
      child.kill("SIGKILL");
      await child.status;
    },
  };
}

Deno.test("links that another program changes are restored", async (t) => {
  await using site = await Site.create();
  const networks = site.networks();
  // As beside a VPN, so that the agent has routing rules too.
  await site.host.run("ip", "rule", "add", "priority", "5270", "table", "52");
  await networks.host.ensureHost();
  const container = await networks.attachments.attach(site.id("a"));
  await using _outside = await serve(site.outside.netnsPath);
  const sh = async (script: string) => (await site.host.run("sh", "-c", script)).stdout;
  const name = /dev (\S+)/.exec(await sh(`ip route get ${container.address}`))![1];
  assert.match(name, /^hc-v[0-9a-f]{10}$/);
  await sh("ip link add bridge0 type bridge");
  const state = () =>
    sh(
      `ip -4 route show table all | sort; ip -4 rule; ip -4 -br address | sed 's/@[^ ]*//' | sort; ip -br link show master bridge0
      cd /proc/sys/net; cat ipv4/conf/${name}/forwarding ipv6/conf/${name}/disable_ipv6; true`,
    );
  const intact = await until("the link is up", async () => {
    const found = await state();
    return new RegExp(`${name} +UP`).test(found) ? found : undefined;
  });
  const restored = async () => {
    let found = "";
    await until(() => `restored:\n${found}`, async () => (found = await state()) === intact);
    await assertReaches(container.netnsPath, { host: OUTSIDE });
  };

  await sh(`ip -4 address flush dev ${name}`);
  await using _watch = watchInside(site);
  await t.step("while no agent ran", restored);
  const changes = [
    `sysctl -qw net/ipv6/conf/${name}/disable_ipv6=0; ip -4 address flush dev ${name}`,
    `ip route delete ${container.address}`,
    `ip rule delete to ${SUBNET}`,
    `ip link set ${name} down`,
    `ip link set ${name} master bridge0`,
    `ip link delete ${name}`,
    `sysctl -qw net/ipv4/conf/${name}/forwarding=0`,
    `ip address delete ${container.gateway}/32 dev lo`,
  ];
  for (const change of changes) {
    await t.step(change.replaceAll(name, "LINK"), async () => {
      await sh(change);
      await restored();
    });
  }
});
