import { setTimeout } from "node:timers/promises";
import { LEASE_MS } from "../../agent/storage/volumes/leases.ts";
import { volumeScene } from "../../agent/storage/volumes/testing.ts";
import { FormedCluster } from "../sim/formed_cluster.ts";
import { CALL_BYTES } from "../sim/wire.ts";
import { until } from "../support/until.ts";

const VOLUMES = 1_000;
/** Time for which the traffic of simulated nodes is measured, milliseconds. */
const GOSSIP_MS = 600_000;
const LEASES = 2;

/** Measures what idle nodes send if each holds 1,000 volumes, compared with their simulated gossip. Returns Markdown. */
export async function volumesBench(): Promise<string> {
  const rows = [];
  for (const nodes of [3, 5]) {
    const gossip = gossipRate(nodes);
    const cells = (await volumeRates(nodes)).map((rate) =>
      `${rate.toFixed(0)} (${(100 * rate / gossip).toFixed(1)} %)`
    );
    rows.push(`| ${nodes} | ${gossip.toFixed(0)} | ${cells.join(" | ")} |`);
  }
  return [
    "| nodes | gossip of a node, B/s | 1,000 volumes add | if all are leased |",
    "|---|---|---|---|",
    ...rows,
  ].join("\n");
}

/** Returns the bytes that an idle node sends per second. */
function gossipRate(nodes: number): number {
  const { world, wire } = new FormedCluster({ seed: 1, nodes, workloads: 0 });
  const { packets, streams } = wire.during(() => world.gossip.advance(world.nowMs + GOSSIP_MS));
  return packets + streams;
}

/** Returns the bytes per second that the volumes of one holder cause on all nodes: without leases, and with them. */
async function volumeRates(nodes: number): Promise<number[]> {
  await using at = await volumeScene();
  for (let i = 2; i <= nodes; i++) await at.start(`n${i}`);
  const names = Array.from({ length: VOLUMES }, (_, i) => `v${i}`);
  const user = { id: "db", volumes: names, mayFailOver: false, isRunning: true };
  const { volumes, registers } = await at.start("n1", { leaseMs: LEASE_MS, users: () => [user] });
  const mounts = names.map((name) => ({ type: "volume", name, target: "/data", isReadOnly: false } as const));
  const rate = async () => {
    await setTimeout(LEASE_MS / 2); // the voters still send the stamps of the last changes
    at.messageBytes.length = 0;
    await setTimeout(LEASES * LEASE_MS);
    const bytes = at.messageBytes.reduce((sum, size) => sum + size + CALL_BYTES / 2, 0);
    return bytes / (LEASES * LEASE_MS / 1_000);
  };
  await volumes.acquire(mounts);
  const unleased = await rate();
  user.mayFailOver = true;
  await volumes.requireCurrent(mounts);
  await until("all are leased", () => registers.records.registers().every(({ leaseMs }) => leaseMs > 0));
  return [unleased, await rate()];
}
