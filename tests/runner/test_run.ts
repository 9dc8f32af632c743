import { cpus } from "node:os";
import { type Counts, type Job, nameOf, type Outcome, runJob } from "./jobs.ts";
import { type Concurrency, runPooled } from "./pool.ts";

/** Where a run writes, and what interrupts it. */
interface TestRunOptions {
  logDir: string;
  print(text: string): void;
  signal: AbortSignal;
}

/** Runs the stages of a tier, and keeps their results for the report. */
export class TestRun {
  readonly #options: TestRunOptions;
  readonly #counts: Counts = { passed: 0, failed: 0, skipped: 0 };
  readonly #failures: { job: Job; outcome: Outcome }[] = [];
  readonly #flaky: string[] = [];

  constructor(options: TestRunOptions) {
    this.#options = options;
  }

  get hasFailed(): boolean {
    return this.#counts.failed > 0;
  }

  /** Runs jobs in their order, and prints what each has cost. */
  async stage(
    title: string,
    { jobs, concurrency }: { jobs: readonly Job[]; concurrency: Concurrency },
  ): Promise<void> {
    const { print } = this.#options, startedMs = performance.now(), busyBeforeMs = busyMs();
    let done = 0;
    const run = async (job: Job) => {
      const jobStartedMs = performance.now();
      const outcome = await runJob(job, this.#options);
      for (const key of ["passed", "failed", "skipped"] as const) this.#counts[key] += outcome[key];
      if (outcome.failed > 0) {
        this.#failures.push({ job, outcome });
        print(`${title}: a failure in ${nameOf(job)}`);
      }
      print(
        `  ${++done}/${jobs.length} ${nameOf(job)}: ${outcome.cpuSeconds} CPU s in ${
          secondsSince(jobStartedMs)
        } s`,
      );
    };
    await runPooled(jobs.map((job) => () => run(job)), concurrency);
    const cpuSeconds = Math.round((busyMs() - busyBeforeMs) / 1000);
    print(`${title}: ${cpuSeconds} CPU s of the whole machine in ${secondsSince(startedMs)} s`);
  }

  /** Counts a test that cannot run on this machine. */
  skip(title: string, reason: string): void {
    this.#counts.skipped++;
    this.#options.print(`${title}: skipped, because ${reason}`);
  }

  /** Runs each file that has failed once more, alone, to tell whether it is flaky. The first failure counts in either case. */
  async diagnoseAlone(): Promise<void> {
    for (const { job, outcome } of this.#failures) {
      if (!("files" in job)) continue;
      const isTraced = outcome.failedIn.length > 0 &&
        outcome.failedIn.every((file) => job.files.includes(file));
      const files = isTraced ? [...new Set(outcome.failedIn)] : job.files;
      const passing: string[] = [];
      for (const file of files) {
        this.#options.print(`running ${file} again, alone`);
        const again = await runJob({ files: [file] }, this.#options);
        if (again.failed === 0) passing.push(file);
      }
      // Without a trace, the files that pass may have passed the first time too.
      if (isTraced || passing.length === files.length) this.#flaky.push(...passing);
    }
  }

  /** Prints the failures, the flaky files among them, and the counts. */
  report(): void {
    const { print } = this.#options, { passed, failed, skipped } = this.#counts;
    for (const { job, outcome } of this.#failures) print(`FAILED: ${nameOf(job)}\n${outcome.errors}`);
    for (const file of this.#flaky) print(`FLAKY: ${file} passed only alone, which is a bug.`);
    print(`${passed} passed, ${failed} failed, ${skipped} skipped`);
  }
}

/** Returns the time for which all cores have worked since the machine's start. */
function busyMs(): number {
  return cpus().reduce((sum, { times }) => sum + times.user + times.nice + times.sys + times.irq, 0);
}

function secondsSince(startedMs: number): number {
  return Math.round((performance.now() - startedMs) / 1000);
}
