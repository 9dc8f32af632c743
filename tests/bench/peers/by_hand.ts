import type { TestHost } from "../../support/host.ts";
import { TestLan } from "../../support/lan.ts";
import { until } from "../../support/until.ts";
import type { Path } from "./loads.ts";
import type { Deployment, Tunnel } from "./systems.ts";

/** Host i has the subnet `NET.i.0/24`, with itself at .1 and its container at .2. */
const NET = "198.18";
const MTUS = { vxlan: 1450, wireguard: 1420 };
const WIREGUARD_PORT = 51820;
/** Indexes of each host and of its peer. */
const ENDS = [[0, 1], [1, 0]];

/**
 * Connects the two containers of a deployment a second time: through two further hosts that only route into a tunnel, without a firewall,
 * connection tracking or address translation. The servers stay the same, so only the path differs. `owned` takes what must be disposed.
 */
export async function tunnelByHand(
  owned: AsyncDisposableStack,
  { tunnel, deployment }: { tunnel: Tunnel; deployment: Deployment },
): Promise<Path> {
  const { hosts } = owned.use(await TestLan.create(2));
  await (tunnel === "vxlan" ? addVxlan(hosts) : addWireGuard(hosts, owned));
  const pids = [deployment.pids.front, deployment.pids.server];
  for (const [i, peer] of ENDS) {
    const link = linkOf(hosts[i]), inContainer = `nsenter --target ${pids[i]} --net`;
    await hosts[i].run(
      "sh",
      "-ec",
      `sysctl -qw net.ipv4.ip_forward=1
      ip link set ${link} mtu ${MTUS[tunnel]} up
      ip route add ${NET}.${peer}.0/24 via ${NET}.${peer}.1 dev ${link} onlink
      ip link add container up type veth peer name hand mtu ${MTUS[tunnel]} netns ${pids[i]}
      ip address add ${NET}.${i}.1/24 dev container
      ${inContainer} ip address add ${NET}.${i}.2/24 dev hand
      ${inContainer} ip link set hand up
      ${inContainer} ip route add ${NET}.${peer}.0/24 via ${NET}.${i}.1`,
    );
  }
  return { netnsPath: deployment.byName.netnsPath, address: `${NET}.1.2` };
}

async function addVxlan(hosts: readonly TestHost[]): Promise<void> {
  for (const [i, peer] of ENDS) {
    const ends = `local ${TestLan.address(i)} remote ${TestLan.address(peer)}`;
    await hosts[i].run(
      "ip",
      ...`link add ${linkOf(hosts[i])} type vxlan id 1 ${ends} dstport 4789 nolearning`.split(" "),
    );
  }
}

/** Like the agent, uses wireguard-go where the kernel has no WireGuard. */
async function addWireGuard(hosts: readonly TestHost[], owned: AsyncDisposableStack): Promise<void> {
  const keys: string[] = [];
  for (const host of hosts) {
    const link = linkOf(host);
    const succeeds = (script: string) => host.run("sh", "-c", script).then(() => true, () => false);
    if (!await succeeds(`ip link add ${link} type wireguard`)) {
      // Like the agent's, it has a session of its own, and thus its own group in the scheduler.
      const daemon = host.spawn("setsid", ["wireguard-go", "--foreground", link], {
        stdout: "null",
        stderr: "null",
      });
      owned.defer(async () => {
        daemon.kill("SIGTERM"); // lets it remove its socket
        await daemon.status;
      });
      await until("wireguard-go responds", () => succeeds(`wg show ${link}`));
    }
    await host.run(
      "sh",
      "-c",
      `wg genkey | wg set ${link} listen-port ${WIREGUARD_PORT} private-key /dev/stdin`,
    );
    keys.push((await host.run("wg", "show", link, "public-key")).stdout.trim());
  }
  for (const [i, peer] of ENDS) {
    const route = [
      "endpoint",
      `${TestLan.address(peer)}:${WIREGUARD_PORT}`,
      "allowed-ips",
      `${NET}.${peer}.0/24`,
    ];
    await hosts[i].run("wg", "set", linkOf(hosts[i]), "peer", keys[peer], ...route);
  }
}

/** Returns the name of a host's tunnel interface. It is unique on the machine, because wireguard-go names its socket after it. */
function linkOf(host: TestHost): string {
  return host.name;
}
