/**
 * Generates, prints, parses and shrinks sequences of commands. This module is pure.
 *
 * @module
 */
import { type Random, seededRandom } from "../../gossip/random.ts";
import {
  type CommandName,
  COMMANDS,
  forgetRevisions,
  type Model,
  newModel,
  type Setup,
  SETUPS,
} from "./model.ts";

export interface Step {
  name: CommandName;
  /** Kills the agent of the home node after that many syncs, or the command after that many lines of output. */
  kill?: { victim: "agent" | "client"; after: number };
}

export interface Sequence {
  setup: Setup;
  steps: readonly Step[];
}

/** Default number of steps in a random sequence. */
const STEPS = 12;
/** Share of the repeatable commands that are interrupted. */
const KILL_SHARE = 0.2;
/** Typical number of lines that a command prints. */
const LINES = 12;
/** Most faults have been found with mirrors. */
const SETUP_CHOICES: readonly Setup[] = ["mirrored", "mirrored", "mirrored", "backed-up", ...SETUPS];
const NAMES = Object.keys(COMMANDS) as CommandName[];

/** Returns the sequence of a seed. `without` is a pattern of the commands that it must not contain. */
export function randomSequence(
  seed: number,
  { without, length = STEPS }: { without?: RegExp; length?: number } = {},
): Sequence {
  const random = seededRandom(seed);
  const model = newModel(SETUP_CHOICES[random.int(SETUP_CHOICES.length)]);
  const steps: Step[] = [];
  while (steps.length < length) {
    const choices = NAMES.filter((name) => COMMANDS[name].isPossible(model) && !without?.test(name))
      .flatMap((name) => Array<CommandName>(COMMANDS[name].weight).fill(name));
    if (choices.length === 0) break;
    const step = randomStep(choices[random.int(choices.length)], random);
    steps.push(step);
    predict(model, step);
  }
  return { setup: model.setup, steps };
}

/** Returns a text such as `mirrored: up backup down-v restore/agent:7`. */
export function formatSequence({ setup, steps }: Sequence): string {
  return `${setup}: ${steps.map(formatStep).join(" ")}`;
}

export function formatStep({ name, kill }: Step): string {
  return kill === undefined ? name : `${name}/${kill.victim}:${kill.after}`;
}

/** Reverses {@linkcode formatSequence}. Throws if a word is unknown, or if a step is impossible after those before it. */
export function parseSequence(text: string): Sequence {
  const [first, ...words] = text.trim().split(/\s+/);
  const setup = SETUPS.find((each) => first === `${each}:`);
  if (setup === undefined) {
    throw new Error(`Cannot parse "${text}": it must begin with ${SETUPS.join(": or ")}:`);
  }
  const steps = words.map(parseStep);
  const possible = possibleSteps({ setup, steps });
  const impossible = steps.find((step) => !possible.includes(step));
  if (impossible) {
    throw new Error(`Cannot parse "${text}": "${impossible.name}" is impossible at its position`);
  }
  return { setup, steps };
}

/**
 * Returns a sequence that still fails, and from which no single step or kill can be removed. Tries to remove long runs of steps first,
 * because each call of `fails` takes about a minute.
 */
export async function shrink(
  sequence: Sequence,
  fails: (candidate: Sequence) => Promise<boolean>,
): Promise<Sequence> {
  const tried = new Set<string>();
  for (let hasShrunk = true; hasShrunk;) {
    hasShrunk = false;
    for (const steps of simplifications(sequence.steps)) {
      const candidate = { ...sequence, steps: possibleSteps({ ...sequence, steps }) };
      const text = formatSequence(candidate);
      if (candidate.steps.length === 0 || tried.has(text)) continue;
      tried.add(text);
      hasShrunk = await fails(candidate);
      if (!hasShrunk) continue;
      sequence = candidate;
      break;
    }
  }
  return sequence;
}

function* simplifications(steps: readonly Step[]): Generator<Step[]> {
  for (let length = Math.ceil(steps.length / 2); length > 0; length = Math.floor(length / 2)) {
    for (let at = steps.length - length; at >= 0; at -= length) yield steps.toSpliced(at, length);
  }
  for (const [at, { name, kill }] of steps.entries()) {
    if (kill !== undefined) yield steps.with(at, { name });
  }
  // A start in the cluster is quicker than a migration from Docker.
  if (steps[1]?.name === "from-docker") yield steps.toSpliced(0, 2, { name: "up" });
}

/** Leaves out the steps that are impossible after those before them. */
function possibleSteps({ setup, steps }: Sequence): Step[] {
  const model = newModel(setup);
  const possible: Step[] = [];
  for (const step of steps) {
    if (!COMMANDS[step.name].isPossible(model)) continue;
    possible.push(step);
    predict(model, step);
  }
  return possible;
}

function predict(model: Model, { name, kill }: Step): void {
  COMMANDS[name].edit?.(model);
  COMMANDS[name].apply(model);
  if (kill !== undefined) forgetRevisions(model);
}

function randomStep(name: CommandName, random: Random): Step {
  const { syncs } = COMMANDS[name];
  if (syncs === undefined || random.float() >= KILL_SHARE) return { name };
  if (random.int(3) === 0) return { name, kill: { victim: "client", after: 1 + random.int(LINES) } };
  return { name, kill: { victim: "agent", after: 1 + random.int(syncs) } };
}

function parseStep(word: string): Step {
  const [, given, victim, after] = /^([\w-]+)(?:\/(agent|client):([1-9]\d*))?$/.exec(word) ?? [];
  const name = NAMES.find((each) => each === given);
  if (name === undefined) throw new Error(`Cannot parse "${word}": the commands are ${NAMES.join(", ")}`);
  if (victim === undefined) return { name };
  return { name, kill: { victim: victim === "agent" ? "agent" : "client", after: Number(after) } };
}
