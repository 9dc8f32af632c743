import { agentsBench } from "./agents.ts";
import { appsBench } from "./apps.ts";
import { cyclesBench, nodeBench } from "./node.ts";
import { certificatesBench } from "./certificates.ts";
import { clusterBench, clusterScaleBench, detectionBench } from "./cluster.ts";
import { containBench } from "./contain.ts";
import { deployBench } from "./deploy.ts";
import { dnsBench } from "./dns.ts";
import { networkBench } from "./network.ts";
import { policyBench } from "./policy.ts";
import { hopBench } from "./hop.ts";
import { imageBench } from "./image.ts";
import { joinBench } from "./join.ts";
import { largeBench } from "./large/mod.ts";
import { loadBench } from "./load.ts";
import { mirrorBench } from "./mirror.ts";
import { moveBench } from "./move.ts";
import { migrationBench } from "./migration.ts";
import { peerBench } from "./peer.ts";
import { peersBench } from "./peers/mod.ts";
import { honoBench, proxyBench, proxyChangeBench } from "./proxy.ts";
import { proxyMemoryBench } from "./proxy_memory.ts";
import { pullsBench } from "./pulls.ts";
import { backupsBench } from "./scale/backups.ts";
import { densityBench } from "./scale/density.ts";
import { nodesBench } from "./scale/nodes.ts";
import { weightBench } from "./scale/weight.ts";
import { sandboxesBench } from "./sandboxes/mod.ts";
import { sleepBench } from "./sleep.ts";
import { spawnBench, spawnChangeBench } from "./spawn.ts";
import { ingressBench } from "./failover/ingress.ts";
import { failoversBench } from "./failover/failovers.ts";
import { groupsBench } from "./failover/groups.ts";
import { powerCutBench } from "./failover/power_cut.ts";
import { featuresBench } from "./features/mod.ts";
import { gapsBench } from "./gaps.ts";
import { takeoverBench } from "./failover/takeover.ts";
import { usageBench } from "./usage/mod.ts";
import { vmBench } from "./vm.ts";
import { vmSleepBench } from "./vm_sleep.ts";
import { volumesBench } from "./volumes.ts";
import { wakeBench } from "./wake.ts";

const BENCHES = {
  spawn: { title: "Spawn", run: () => spawnBench() },
  before: { title: "Spawn, compared with an earlier build", run: spawnChangeBench },
  agents: { title: "Requests, deploys and starts, compared with an earlier build", run: agentsBench },
  sandboxes: { title: "Sandboxes, beside Docker and an earlier build", run: sandboxesBench },
  vm: { title: "Start of a microVM", run: vmBench },
  suspend: { title: "Sleep of a microVM", run: vmSleepBench },
  node: { title: "Node", run: nodeBench },
  cycles: { title: "Spawn and stop, again and again", run: cyclesBench },
  sleep: { title: "Sleep and wake", run: sleepBench },
  wake: { title: "Requests to sleeping workloads", run: wakeBench },
  contain: { title: "Beside a misbehaving workload", run: containBench },
  apps: { title: "Applications", run: appsBench },
  deploy: { title: "Deployments", run: () => deployBench() },
  policy: { title: "Policy", run: () => Promise.resolve(policyBench()) },
  usage: { title: "Usage over 90 days", run: usageBench },
  proxy: { title: "Proxy", run: () => proxyBench() },
  requests: { title: "Proxy, compared with an earlier build", run: () => proxyChangeBench() },
  hono: { title: "Proxy, compared with one on Hono", run: () => honoBench() },
  memory: { title: "Memory of the proxy", run: () => proxyMemoryBench() },
  certificates: { title: "Certificates", run: certificatesBench },
  peer: { title: "Calls between nodes", run: () => peerBench() },
  move: { title: "Move of a database", run: () => moveBench() },
  mirror: { title: "A database on a mirrored volume", run: mirrorBench },
  takeover: { title: "Switch and failover of a mirrored volume", run: takeoverBench },
  powercut: { title: "Start after a power cut of all nodes", run: powerCutBench },
  groups: { title: "Twelve volumes, and a move whose target dies", run: groupsBench },
  large: { title: "Backups, restores and copies of much data", run: largeBench },
  moving: { title: "Migrating from Docker", run: migrationBench },
  failovers: { title: "Many failovers on weak machines", run: failoversBench },
  entry: { title: "The floating address, beside keepalived", run: ingressBench },
  gaps: { title: "Gaps of updates and moves", run: () => gapsBench() },
  image: { title: "Images between nodes", run: () => imageBench() },
  load: { title: "First load of an image", run: () => loadBench() },
  pulls: { title: "An image for many nodes", run: () => pullsBench() },
  hop: { title: "Remote hop", run: () => hopBench() },
  network: { title: "Connections in a private network", run: networkBench },
  peers: { title: "Beside Docker and Swarm", run: peersBench },
  features: { title: "Every feature, through each interface", run: featuresBench },
  dns: { title: "Names of workloads", run: dnsBench },
  cluster: { title: "Cluster", run: clusterBench },
  detection: { title: "Failure detection, simulated", run: () => Promise.resolve(detectionBench()) },
  volumes: { title: "Idle volumes, simulated", run: volumesBench },
  join: { title: "Joins and idle nodes", run: joinBench },
  weight: { title: "A small node, compared with an earlier build", run: weightBench },
  backups: { title: "Backups of many volumes, compared with an earlier build", run: backupsBench },
  density: { title: "A full node, beside Docker", run: densityBench },
  nodes: { title: "Many nodes, beside Swarm", run: nodesBench },
  scale: { title: "Large clusters, simulated", run: () => Promise.resolve(clusterScaleBench()) },
};

/** `deno task bench [NAME…]` runs all or the named benchmarks and prints Markdown. Needs root. */
const names = Deno.args.length > 0 ? Deno.args : Object.keys(BENCHES);
for (const name of names) {
  if (!Object.hasOwn(BENCHES, name)) {
    console.error(`Cannot run benchmark "${name}": there are ${Object.keys(BENCHES).join(", ")}`);
    Deno.exit(2);
  }
}
for (const name of names as (keyof typeof BENCHES)[]) {
  console.log(`## ${BENCHES[name].title}\n\n${await BENCHES[name].run()}\n`);
}
