import { runFaults } from "./run.ts";
import type { Round } from "./schedule.ts";

const NODES = [0, 1, 2, 3, 4];

/** Returns the nodes without the victims of a round. */
function without(...victims: number[]): number[] {
  return NODES.filter((node) => !victims.includes(node));
}

/** The node of a database is cut off while that moves, and the other database is updated. */
function partition([, victim]: readonly number[]): Round {
  const [via, other] = without(victim);
  return {
    victims: [victim],
    steps: [
      { atMs: 0, action: { kind: "move-database", database: 1, via } },
      { atMs: 0, action: { kind: "deploy", database: 0, via: other, isBroken: false } },
      { atMs: 500, action: { kind: "move", workload: "w1", via } },
      { atMs: 1_000, action: { kind: "cut", nodes: [victim], way: "both", forMs: 10_000 } },
      { atMs: 2_000, action: { kind: "spawn", workload: "w11", via: victim, isRetryable: true } },
      { atMs: 3_000, action: { kind: "stop", workload: "w2", via: other } },
      { atMs: 4_000, action: { kind: "kill-shim", workload: "w3" } },
    ],
  };
}

/** The agent of a database is killed and another one stalls, while a third node is drained. */
function crashes([, killed]: readonly number[]): Round {
  const [paused, drained, via] = without(killed);
  return {
    victims: [killed, paused],
    steps: [
      { atMs: 0, action: { kind: "restart", database: 1, via } },
      { atMs: 0, action: { kind: "drain", node: drained, via } },
      { atMs: 1_000, action: { kind: "kill-agent", node: killed, forMs: 8_000 } },
      { atMs: 2_000, action: { kind: "pause-agent", node: paused, forMs: 6_000 } },
      { atMs: 3_000, action: { kind: "kill-workload", workload: "w4" } },
      { atMs: 4_000, action: { kind: "kill-containerd", node: via } },
      { atMs: 5_000, action: { kind: "spawn", workload: "w12", via, isRetryable: false } },
    ],
  };
}

/** All nodes lose their power at once, and return one after the other. */
function outage(): Round {
  const forMs = [4_000, 0, 3_000, 1_000, 2_000];
  return { victims: NODES, steps: [{ atMs: 0, action: { kind: "power-off", nodes: NODES, forMs } }] };
}

// The rounds are chosen, because a random one can take minutes.
Deno.test("rules 1 to 8 hold and databases lose no write in a minute of faults", async () => {
  const seed = crypto.getRandomValues(new Uint32Array(1))[0];
  const size = { nodes: NODES.length, workloads: 10, databases: 2 };
  await runFaults({ seed, size, rounds: [partition, crashes, outage] });
});
