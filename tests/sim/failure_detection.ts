import type { SimAgent } from "./cluster_agent.ts";
import { ClusterWorld, type ClusterWorldOptions } from "./cluster_world.ts";

/** Options of a run. The agents have their default settings. */
export interface DetectionOptions extends Pick<ClusterWorldOptions, "seed" | "nodes" | "probesMachines"> {
  /** Fraction of lost packets; none by default. */
  loss?: number;
}

/** A fault that ends by itself: the agent's process stalls, is killed and started again, or its machine answers no packet. */
export type Interruption = "stall" | "crash" | "silence";

/** Returns the time from the power failure of a machine until another node begins to reschedule its workload, milliseconds. */
export function detectionMs(options: DetectionOptions): number {
  const { world, victim } = scene(options);
  world.kill(victim, { machine: true });
  return world.gossip.advanceUntil(() => world.counts.reschedules > 0, { stepMs: 50, limitMs: 120_000 }) ??
    Infinity;
}

/** Reports whether an interruption of a node makes another one reschedule its workload. */
export function isFalseAlarm(
  options: DetectionOptions & { kind: Interruption; durationMs: number },
): boolean {
  const { world, world: { gossip }, victim, victim: { node } } = scene(options);
  const endMs = world.nowMs + options.durationMs;
  if (options.kind === "stall") node.stalledUntilMs = endMs;
  if (options.kind === "crash") world.kill(victim, { machine: false });
  if (options.kind === "silence") gossip.network.partition((from, to) => [from, to].includes(node.index));
  gossip.advance(endMs);
  gossip.network.partition();
  if (options.kind === "crash") world.restart(victim);
  gossip.advance(endMs + 20_000);
  return world.counts.reschedules > 0;
}

/** Returns a calm cluster at a random moment, and the node with its only workload. */
function scene({ loss = 0, ...options }: DetectionOptions): { world: ClusterWorld; victim: SimAgent } {
  const world = new ClusterWorld({ ...options, profile: "hypercore", quorum: "majority" });
  world.startKnown();
  world.gossip.advance(10_000);
  const id = world.spawn(world.agents[0], { memoryMiB: 64, image: "example/web:1", isSecret: false });
  world.gossip.advance(15_000);
  world.gossip.network.conditions = { loss, delayMs: 1, jitterMs: 0, duplicate: 0 };
  world.gossip.advance(20_000 + world.random.float() * 10_000);
  return { world, victim: world.agents.find(({ runtime }) => runtime.workloads.has(id))! };
}
