import { assertRounds, type PlannedRound } from "../../faults/run.ts";

const NODES = [0, 1, 2, 3, 4];

/** Returns the nodes without the victims of a round. */
function without(...victims: number[]): number[] {
  return NODES.filter((node) => !victims.includes(node));
}

/** The node of a database is cut off while that moves, and the other database is updated. */
function partition([, victim]: readonly number[]): PlannedRound {
  const [via, other] = without(victim);
  return {
    name: "partition",
    victims: [victim],
    steps: [
      { atMs: 0, action: { kind: "move-service", service: "plain", via } },
      { atMs: 0, action: { kind: "deploy", service: "plain-group", via: other, isBroken: false } },
      { atMs: 500, action: { kind: "move", workload: "w1", via } },
      { atMs: 1_000, action: { kind: "fault", name: "cut cable", node: victim, forMs: 10_000 } },
      { atMs: 2_000, action: { kind: "spawn", workload: "w11", via: victim, isRetryable: true } },
      { atMs: 3_000, action: { kind: "stop", workload: "w2", via: other } },
      { atMs: 4_000, action: { kind: "kill-shim", workload: "w3" } },
    ],
  };
}

/** The agent of a database is killed and another one stalls, while a third node is drained. */
function crashes([, killed]: readonly number[]): PlannedRound {
  const [paused, drained, via] = without(killed);
  return {
    name: "crashes",
    victims: [killed, paused],
    steps: [
      { atMs: 0, action: { kind: "restart", service: "plain", via } },
      { atMs: 0, action: { kind: "drain", node: drained, via } },
      { atMs: 1_000, action: { kind: "fault", name: "killed agent", node: killed, forMs: 8_000 } },
      { atMs: 2_000, action: { kind: "fault", name: "stalled agent", node: paused, forMs: 6_000 } },
      { atMs: 3_000, action: { kind: "kill-workload", workload: "w4" } },
      { atMs: 4_000, action: { kind: "kill-containerd", node: via } },
      { atMs: 5_000, action: { kind: "spawn", workload: "w12", via, isRetryable: false } },
    ],
  };
}

/** All nodes lose their power at once, and return one after the other. */
function outage(): PlannedRound {
  const forMs = [4_000, 0, 3_000, 1_000, 2_000];
  return {
    name: "outage",
    victims: NODES,
    steps: [],
    play: (stage) => stage.blackOut((node) => forMs[node]),
  };
}

// The rounds are chosen, because a random one can take minutes.
Deno.test("rules 1 to 8 hold and databases lose no write in a minute of faults", async () => {
  const seed = crypto.getRandomValues(new Uint32Array(1))[0];
  const size = { nodes: NODES.length, workloads: 10, services: ["plain-group", "plain"] } as const;
  await assertRounds({ seed, size, rounds: [partition, crashes, outage] });
});
