import { setTimeout as delay } from "node:timers/promises";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { until } from "../../support/until.ts";
import { Hypercore, PATIENCE_MS } from "../scale/systems.ts";

/** Pause before each question to the cluster, whose answers would otherwise count as the cost of a copy; milliseconds. */
export const POLL_MS = 1_000;

/** A cluster with mirrored volumes, whose machines can be killed and started again. */
export abstract class MirroredNodes extends Hypercore {
  /** Names of the mirrored volumes. */
  protected abstract volumes: readonly string[];

  /** The first agent that has not been killed. */
  get liveAgent(): LiveAgent {
    return this.agents.find(({ pid }) => pid !== undefined)!;
  }

  /** Waits until each volume has exactly `count` copies in sync. Returns the agents with the first volume's copies, primary first. */
  untilInSync(count: number, deadlineMs = PATIENCE_MS): Promise<LiveAgent[]> {
    return until(`the volumes have ${count} copies in sync`, async () => {
      await delay(POLL_MS);
      const volumes = (await volumesOn(this.liveAgent)).filter(({ name }) => this.volumes.includes(name));
      const lists = volumes.map(({ node, copies = [] }) =>
        new Set([node, ...copies.filter(({ state }) => state === "in sync").map((copy) => copy.node)])
      );
      if (lists.filter(({ size }) => size === count).length < this.volumes.length) return undefined;
      return [...lists[0]].map((node) => this.agents.find(({ name }) => name === node)!);
    }, deadlineMs);
  }

  /** Kills a machine, and keeps its kernel from refusing connections. */
  async kill(victim: LiveAgent): Promise<void> {
    victim.signal("SIGSTOP");
    await this.cutOff(victim);
    await victim.killMachine();
  }

  /** Starts the machines that were killed. */
  async revive(): Promise<void> {
    await this.lan.heal();
    for (const agent of this.agents.filter(({ pid }) => pid === undefined)) await agent.run();
    await this.formed();
  }

  protected cutOff(agent: LiveAgent): Promise<void> {
    const index = this.agents.indexOf(agent);
    return this.lan.cut([index], [...this.agents.keys()].filter((each) => each !== index));
  }
}
