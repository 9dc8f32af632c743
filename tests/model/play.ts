import type { ModelCluster } from "./cluster.ts";
import { COMMANDS } from "./model.ts";
import { Owner } from "./owner.ts";
import { formatStep, type Sequence, type Step } from "./sequence.ts";
import { Violation } from "./violation.ts";

export interface Failure {
  violation: Violation;
  /** The steps up to the one that has failed. */
  sequence: Sequence;
  /** The commands with their output. */
  transcript: string;
}

export interface PlayOptions {
  /** Gives the project a name and ports that no other sequence on this cluster has. */
  number: number;
  /** Gets each part of the transcript at once. */
  log?: (text: string) => void;
  /** Ends the sequence before its next step. */
  signal?: AbortSignal;
}

/** Plays a sequence with a new project, and removes the project. Returns undefined if all rules have held. */
export async function play(
  cluster: ModelCluster,
  sequence: Sequence,
  options: PlayOptions,
): Promise<Failure | undefined> {
  const lines: string[] = [];
  const log = (text: string) => {
    lines.push(text);
    options.log?.(text);
  };
  const identity = { name: `s${crypto.randomUUID().slice(0, 6)}`, firstPort: 10_000 + 4 * options.number };
  const owner = new Owner(cluster, { setup: sequence.setup, identity, log });
  const steps: Step[] = [];
  const take = (step: Step) => {
    options.signal?.throwIfAborted();
    log(`## ${formatStep(step)}`);
    steps.push(step);
    return owner.take(step);
  };
  try {
    for (const step of sequence.steps) {
      // Advice can have made the owner edit the Compose file, which the generator could not foresee.
      if (COMMANDS[step.name].isPossible(owner.model)) await take(step);
    }
    // Only a running service shows its data.
    const { place, services, data } = owner.model;
    if (
      services.db !== "running" || services.web !== "running" || (data.mail && services.mail !== "running")
    ) {
      await take({ name: place === "docker" ? "compose-up-profile" : "up-profile" });
    }
    return undefined;
  } catch (violation) {
    if (!(violation instanceof Violation)) throw violation;
    return { violation, sequence: { ...sequence, steps }, transcript: lines.join("\n") };
  } finally {
    await owner.cleanUp();
  }
}
