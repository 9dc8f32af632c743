import { until } from "../support/until.ts";
import { type Difference, KNOWN_DIFFERENCES } from "./differences.ts";
import type { Engine } from "./engines.ts";
import { type Observation, Project } from "./project.ts";
import { type Scenario, type Step, titleOf } from "./scenario.ts";

/**
 * Plays a scenario on Hypercore. Returns a line for each difference from Docker's observations that is not known, or whose note no command
 * printed, and what the commands printed. After each step, the services have `patienceMs` to become like Docker's.
 */
export async function compare(
  hypercore: Engine,
  { scenario, observations, patienceMs }: {
    scenario: Scenario;
    observations: readonly Observation[];
    patienceMs: number;
  },
) {
  await using project = new Project(hypercore, scenario);
  /** The step after which each was first seen. */
  const problems = new Map<string, string>();
  for (const [index, step] of scenario.steps.entries()) {
    await project.take(step);
    const endMs = performance.now() + patienceMs;
    const found = await until("the services are compared", async () => {
      const lines = unexplained(
        differencesOf(observations[index], await project.observe()),
        { steps: scenario.steps.slice(0, index + 1), transcript: project.transcript },
      )
        .filter((line) => !problems.has(line));
      return lines.length === 0 || performance.now() > endMs ? lines : undefined;
    });
    for (const line of found) problems.set(line, titleOf(step, index));
  }
  return {
    problems: [...problems].map(([line, title]) => `${title}: ${line}`),
    transcript: project.transcript,
  };
}

/** Returns the facts that differ. Of a service that runs on one side only, that is `process`. */
export function differencesOf(docker: Observation, hypercore: Observation): Difference[] {
  return Object.keys({ ...docker, ...hypercore }).flatMap((service) => {
    const [theirs, ours] = [docker[service], hypercore[service]];
    return (theirs && ours ? Object.keys({ ...theirs, ...ours }) : ["process"])
      .map((fact) => ({
        service,
        fact,
        docker: theirs?.[fact] ?? "absent",
        hypercore: ours?.[fact] ?? "absent",
      }))
      .filter(({ docker, hypercore }) => docker !== hypercore);
  });
}

/** Describes the differences that are not known, or whose note is not in the transcript of Hypercore's commands. */
export function unexplained(
  differences: readonly Difference[],
  { steps, transcript }: { steps: readonly Step[]; transcript: string },
): string[] {
  return differences.flatMap((difference) => {
    const known = KNOWN_DIFFERENCES.filter(({ covers }) => covers(difference, steps));
    if (known.some(({ note }) => transcript.includes(note))) return [];
    const { service, fact, docker, hypercore } = difference;
    const line = `${service}, ${fact}: ${JSON.stringify(hypercore)}, in Docker ${JSON.stringify(docker)}`;
    return known.length === 0 ? line : `${line}, without the note "${known[0].note}"`;
  });
}
