import { median } from "../support/stats.ts";
import type { Generate, Row, Subject, SystemName } from "./row.ts";
import { type Sample, Scripts } from "./scripts.ts";
import { programOf, startBrowser, startSystem, type System } from "./systems.ts";

/** The large size ÷ the usual size. */
export const SCALE = 10;

/** The medians of a row at one size. `peer` is absent if the row needs an earlier build, and none is given. */
export interface Measurement {
  own: Sample;
  peer?: Sample;
}

export interface Result {
  subject: Subject;
  row: Row;
  /** At the usual size, and at the large size. */
  measurements: Measurement[];
  /** Why the row has failed. */
  problem?: string;
}

export interface Effort {
  /** Greatest number of rounds of a row at one size. */
  rounds: number;
  /** Time after which a row begins no further round at one size, in milliseconds. */
  rowMs: number;
}

/** Measures rows of a subject at both sizes, on new systems. A failure becomes the `problem` of the rows that it affects. */
export async function measureSubject(subject: Subject, effort: Effort): Promise<Result[]> {
  const results = subject.rows.map((row): Result => ({ subject, row, measurements: [] }));
  try {
    await using owned = new AsyncDisposableStack();
    const systems = await startSystems(subject, owned);
    const generate = await subject.serve?.(systems, owned);
    for (const size of [subject.size, SCALE * subject.size]) {
      const set = randomName();
      const scripts = new Map(systems.map((system) => [system.name, new Scripts(system, { size, set })]));
      for (const each of scripts.values()) await each.run(subject.setUp);
      for (const result of results.filter(({ problem }) => problem === undefined)) {
        try {
          result.measurements.push(await measureRow(result.row, { scripts, generate, size, ...effort }));
        } catch (error) {
          result.problem = (error as Error).message;
          console.error(`${result.row.name} failed: ${result.problem}`);
        }
      }
      if (size === subject.size) { for (const each of scripts.values()) await each.run(subject.tearDown); }
    }
  } catch (error) {
    console.error(error);
    for (const result of results) result.problem ??= (error as Error).message;
  }
  return results;
}

async function startSystems(
  { rows, nodes = 1, hasBuilder }: Subject,
  owned: AsyncDisposableStack,
): Promise<System[]> {
  const names = new Set<SystemName>(["hypercore", ...rows.map(({ beside }) => beside.system)]);
  if (programOf("earlier") === undefined) names.delete("earlier");
  const systems: System[] = [];
  for (const name of names) systems.push(await startSystem(name, { owned, nodes, hasBuilder }));
  if (rows.some(({ via }) => via === "dashboard")) await startBrowser(systems[0]);
  return systems;
}

/** Lets the row and its peer take turns. */
async function measureRow(
  row: Row,
  { scripts, generate, size, rounds, rowMs }: Effort & {
    scripts: Map<SystemName, Scripts>;
    generate?: Generate;
    size: number;
  },
): Promise<Measurement> {
  const own: Sample[] = [], peer: Sample[] = [];
  const peerScripts = scripts.get(row.beside.system);
  const endMs = performance.now() + rowMs;
  do {
    const id = randomName();
    await generate?.({ row, size, id });
    own.push(await scripts.get("hypercore")!.sample(row, id));
    if (peerScripts !== undefined) peer.push(await peerScripts.sample({ ...row, ...row.beside }, id));
  } while (own.length < rounds && performance.now() < endMs);
  return { own: medianOf(own), peer: peer.length > 0 ? medianOf(peer) : undefined };
}

function medianOf(samples: readonly Sample[]): Sample {
  const of = (key: keyof Sample) => median(samples.map((sample) => sample[key]));
  return { wallMs: of("wallMs"), cpuMs: of("cpuMs"), clientMs: of("clientMs") };
}

function randomName(): string {
  return `x${crypto.randomUUID().slice(0, 8)}`;
}
