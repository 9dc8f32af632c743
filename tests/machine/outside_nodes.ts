import { LiveAgent } from "../e2e/support/live_agent.ts";
import { TestHost } from "../support/host.ts";
import { storageDaemonDir } from "../support/storage_daemon.ts";
import type { Machine } from "./machine.ts";
import { pathOf } from "./mirror_path.ts";

/** Adds the nodes `mirror` and `voter`, which are not emulated, to a machine's cluster. Returns the first; the second stores no copies. */
export async function joinMirrorAndVoter(
  machine: Machine,
  nodes: AsyncDisposableStack,
  flags: string[] = [],
): Promise<LiveAgent> {
  const mirror = await join(machine, nodes, { name: "mirror", net: 1, flags });
  await join(machine, nodes, { name: "voter", net: 2, flags: [...flags, "--tag", "copies=no"] });
  return mirror;
}

/** Starts a node with the machine's version of QEMU in the network 10.79.`net`.0/24 behind the machine's router. `nodes` owns it. */
async function join(
  machine: Machine,
  nodes: AsyncDisposableStack,
  { name, net, flags }: { name: string; net: number; flags: string[] },
): Promise<LiveAgent> {
  const host = nodes.use(await TestHost.create({ ownMounts: true }));
  const [router, address] = [`10.79.${net}.1`, `10.79.${net}.2`];
  await machine.control(
    "outside",
    "sh",
    "-ec",
    `sysctl -qw net.ipv4.ip_forward=1
    ip link add node${net} up type veth peer name eth0 netns ${host.name}; ip address add ${router}/24 dev node${net}`,
  );
  await host.run(
    "sh",
    "-ec",
    `ip link set eth0 up; ip address add ${address}/24 dev eth0; ip route add default via ${router}`,
  );
  const token = JSON.parse(await machine.run("hypercore node join-token create --json"));
  const joining = ["--cluster-bind-addr", `${address}:7946`, "--join", token.join];
  const qemuDir = await storageDaemonDir(pathOf(machine));
  return nodes.use(await LiveAgent.start({ host, name, qemuDir, flags: [...flags, ...joining] }));
}
