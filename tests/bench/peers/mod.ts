/**
 * Compares Hypercore's network, commands and memory with those of Docker and Swarm, with tunnels made by hand, and with an earlier build.
 */

import { TestHost } from "../../support/host.ts";
import { machineFacts, startBenchAgent } from "../support/agent.ts";
import { setting } from "../support/setting.ts";
import { PORTS } from "./application.ts";
import { tunnelByHand } from "./by_hand.ts";
import { commandsOfBoth, composeCommands, idleMemory } from "./commands.ts";
import { compare, type Comparison, TABLE_HEAD } from "./comparison.ts";
import { bulk, connections, latency, type Load, type Path, requests, spawns } from "./loads.ts";
import { mirroredRollouts, rollouts } from "./rollouts.ts";
import { deployOnDocker, deployOnHypercore, type Tunnel } from "./systems.ts";

/** Default number of rounds, and duration of a sample; overridden by ROUNDS and SAMPLE_SECONDS. */
const [ROUNDS, SAMPLE_SECONDS] = [13, 0.4];

/** Gives a host a route to the IPv6 internet, which leads nowhere. */
const IPV6_UPLINK = `ip link add eth0 up type veth peer name far; ip link set far up
  ip address add 2001:db8::1/64 dev eth0 nodad; ip route add default via fe80::1 dev eth0`;

/** A load from another machine on a node's published ports, with its target beside Docker. */
interface PortLoad {
  title: string;
  load: (path: Path) => Load;
  target: number;
}

const THROUGH_NGINX: PortLoad[] = [
  { title: "nginx's `proxy_pass`, requests/s", load: (path) => requests(path, PORTS.front), target: 0.9 },
];
const AT_PORT: PortLoad[] = [
  { title: "published port, requests/s", load: (path) => requests(path, PORTS.web), target: 0.85 },
  { title: "published port, new connections/s", load: connections, target: 0.8 },
];

/** Each row starts its systems, which `owned` disposes, and returns what to measure. */
const ROWS: Record<string, (owned: AsyncDisposableStack) => Promise<Comparison[]>> = {
  nginx: (owned) => besideDocker(owned, THROUGH_NGINX),
  port: (owned) => besideDocker(owned, AT_PORT),
  vxlan: overVxlan,
  wireguard: overWireGuard,
  rollouts,
  twenty: (owned) => rollouts(owned, { isOnlyTwenty: true }),
  compose: composeCommands,
  memory: idleMemory,
  spawn: withEarlierBuild(spawnsOfBoth),
  "earlier-commands": withEarlierBuild(commandsOfBoth),
  "earlier-rollouts": withEarlierBuild((owned, earlier) => rollouts(owned, { earlier })),
  "earlier-mirrored": withEarlierBuild(mirroredRollouts),
  "earlier-node": withEarlierBuild(portsOfBoth),
  "earlier-vxlan": withEarlierBuild((owned, bundle) => tunnelsOfBoth(owned, { tunnel: "vxlan", bundle })),
  "earlier-wireguard": withEarlierBuild((owned, bundle) =>
    tunnelsOfBoth(owned, { tunnel: "wireguard", bundle })
  ),
};

/** Loads between two nodes, with the targets of VXLAN beside Swarm and by hand, and of WireGuard. */
const ACROSS_NODES = [
  { title: "latency, µs", load: latency, isTime: true, swarm: 1.1, vxlan: 1.1, wireguard: 1 / 0.9 },
  { title: "new connections/s", load: connections, swarm: 0.8, vxlan: 0.9, wireguard: 0.9 },
  { title: "bulk, Gbit/s", load: bulk, swarm: 0.75, vxlan: 0.9, wireguard: 0.9 },
];

/**
 * Measures all rows, or those that $ROWS lists with commas. Returns Markdown. A row that fails sets the exit code, and the others still run.
 * Throws for invalid settings.
 */
export async function peersBench(): Promise<string> {
  const names = Deno.env.get("ROWS")?.split(",") ?? Object.keys(ROWS).filter((name) => name !== "twenty");
  const unknown = names.find((name) => !Object.hasOwn(ROWS, name));
  if (unknown !== undefined) {
    throw new Error(`Cannot measure row "${unknown}": there are ${Object.keys(ROWS).join(", ")}`);
  }
  const rounds = setting("ROUNDS", ROUNDS), seconds = setting("SAMPLE_SECONDS", SAMPLE_SECONDS);
  const lines = [`${machineFacts()}; ${rounds} rounds, ${seconds} s per sample`, "", ...TABLE_HEAD];
  for (const name of names) {
    const beganMs = performance.now();
    try {
      await using owned = new AsyncDisposableStack();
      const comparisons = await ROWS[name](owned);
      if (comparisons.length === 0) lines.push(`| ${name} | not measured | | | | | | |`);
      for (const comparison of comparisons) lines.push(...await compare(comparison, { rounds, seconds }));
    } catch (error) {
      console.error(error);
      lines.push(`| ${name} | | | | | | | **failed** |`);
      Deno.exitCode = 1;
    }
    console.error(`${name} took ${((performance.now() - beganMs) / 1000).toFixed(0)} s`);
  }
  return lines.join("\n");
}

async function besideDocker(
  owned: AsyncDisposableStack,
  loads: readonly PortLoad[],
): Promise<Comparison[]> {
  const hypercore = await deployOnHypercore(owned), docker = await deployOnDocker(owned);
  return loads.map(({ title, load, target }) => ({
    title,
    own: load(hypercore.published),
    peers: [{ name: "Docker", load: load(docker.published), target }],
  }));
}

async function overVxlan(owned: AsyncDisposableStack): Promise<Comparison[]> {
  const deployment = await deployOnHypercore(owned, { tunnel: "vxlan" });
  const byHand = await tunnelByHand(owned, { tunnel: "vxlan", deployment });
  const swarm = await deployOnDocker(owned, { isSwarm: true });
  return ACROSS_NODES.map(({ title, load, isTime, ...targets }) => ({
    title: `VXLAN, ${title}`,
    isTime,
    own: load(deployment.byName),
    peers: [
      { name: "Swarm", load: load(swarm.byName), target: targets.swarm },
      { name: "by hand", load: load(byHand), target: targets.vxlan },
    ],
  }));
}

async function overWireGuard(owned: AsyncDisposableStack): Promise<Comparison[]> {
  const deployment = await deployOnHypercore(owned, { tunnel: "wireguard" });
  const byHand = await tunnelByHand(owned, { tunnel: "wireguard", deployment });
  return ACROSS_NODES.map(({ title, load, isTime, ...targets }) => ({
    title: `WireGuard, ${title}`,
    isTime,
    own: load(deployment.byName),
    peers: [{ name: "by hand", load: load(byHand), target: targets.wireguard }],
  }));
}

/** Returns a row that needs the bundle of an earlier build, and measures nothing without it. */
function withEarlierBuild(row: (owned: AsyncDisposableStack, bundle: string) => Promise<Comparison[]>) {
  return async (owned: AsyncDisposableStack): Promise<Comparison[]> => {
    const bundle = Deno.env.get("HYPERCORE_BEFORE");
    if (bundle !== undefined && Deno.env.has("HYPERCORE_BUNDLE")) return await row(owned, bundle);
    console.error("this row needs the bundles of two builds, in HYPERCORE_BUNDLE and HYPERCORE_BEFORE");
    return [];
  };
}

async function portsOfBoth(owned: AsyncDisposableStack, bundle: string): Promise<Comparison[]> {
  const now = await deployOnHypercore(owned), before = await deployOnHypercore(owned, { bundle });
  return [...THROUGH_NGINX, ...AT_PORT].map(({ title, load }) => ({
    title,
    own: load(now.published),
    peers: [{ name: "earlier build", load: load(before.published), target: 0.95 }],
  }));
}

async function tunnelsOfBoth(
  owned: AsyncDisposableStack,
  { tunnel, bundle }: { tunnel: Tunnel; bundle: string },
): Promise<Comparison[]> {
  const now = await deployOnHypercore(owned, { tunnel }),
    before = await deployOnHypercore(owned, { tunnel, bundle });
  return ACROSS_NODES.map(({ title, load, isTime }) => ({
    title: `${tunnel}, ${title}`,
    isTime,
    own: load(now.byName),
    peers: [{ name: "earlier build", load: load(before.byName), target: isTime ? 1.05 : 0.95 }],
  }));
}

async function spawnsOfBoth(owned: AsyncDisposableStack, bundle: string): Promise<Comparison[]> {
  const comparisons: Comparison[] = [];
  for (const hasIpv6 of [false, true]) {
    const start = async (bundle?: string) => {
      const host = owned.use(await TestHost.create());
      if (hasIpv6) await host.run("sh", "-ec", IPV6_UPLINK);
      return await spawns(owned.use(await startBenchAgent({ host, bundle })));
    };
    comparisons.push({
      title: `warm spawn into a private network${hasIpv6 ? ", on a node with IPv6" : ""}, ms`,
      isTime: true,
      turnsPerRound: 3,
      own: await start(),
      peers: [{ name: "earlier build", load: await start(bundle), target: 1.05 }],
    });
  }
  return comparisons;
}
