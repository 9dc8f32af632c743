import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { showProgress } from "../../../client/operations.ts";
import { exitCode } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import { formatLines } from "../../../output/mod.ts";
import { awaitCopies } from "../data/await_copies.ts";
import { reportManagedDirectories, withdrawUnusedConsents } from "../data/managed_directories.ts";
import { takeFirstBackup, volumesToBackUp } from "../data/first_backup.ts";
import type { CommandJournal } from "../journal/mod.ts";
import { type Undo, undoChanges } from "../journal/undo.ts";
import { cancelCopy } from "../mounts/copy_record.ts";
import { type Attempt, attemptOf, type Planned } from "../plan/planned.ts";
import { printForecast } from "./forecast.ts";

/**
 * The part of a deployment that changes something, and that is rolled back if it fails. `up` executes one
 * plan, and a migration executes one plan per project. A change that must be undone even if the command is
 * killed belongs in the journal.
 */
export class Execution<P extends Planned = Planned> implements AsyncDisposable {
  readonly attempts: readonly (P & Attempt)[];
  /**
   * Locks on the volumes that are being seeded. They are held until the rollout or its rollback has finished.
   */
  readonly copyLocks = new DisposableStack();
  /** Requests to block writes to the directories that are being converted. They end before a rollback. */
  readonly writeBlocks = new DisposableStack();
  readonly #plans: readonly P[];
  readonly #journal: CommandJournal;
  readonly #undo: Undo;
  readonly #progress = new AsyncDisposableStack();

  /**
   * `undo` reverses the changes in the journal. By default, it restarts the services that the deployment has
   * stopped.
   */
  constructor(
    plans: readonly P[],
    { journal, undo = undoChanges }: { journal: CommandJournal; undo?: Undo },
  ) {
    this.attempts = plans.map(attemptOf);
    this.#plans = plans;
    this.#journal = journal;
    this.#undo = undo;
  }

  /**
   * Runs the steps of a deployment, and returns their exit code. Rolls the deployment back if they throw, or
   * if the exit code is not 0.
   */
  async runOrRollBack(steps: (attempts: readonly (P & Attempt)[]) => Promise<number>): Promise<number> {
    const plans = this.#plans;
    const [{ api, io }] = plans;
    const stopsServices = plans.some(({ migration, managedPlan }) =>
      migration || managedPlan.stoppedServices.length > 0
    );
    if (stopsServices) await this.#journal.begin(plans);
    const application = plans.map(({ project }) => project.application.name);
    this.#progress.use(showProgress(api, { io, application }));
    using _copyLocks = this.copyLocks;
    let code: number = exitCode.failed;
    try {
      using _writeBlocks = this.writeBlocks;
      code = await steps(this.attempts);
    } finally {
      if (code !== exitCode.ok) await this.#rollBack();
    }
    return code;
  }

  /**
   * After a successful rollout, discards the deployment's undo journal. Then waits until the data has its
   * first backup and all its copies.
   */
  async commit(): Promise<void> {
    await this.#keepChanges();
    for (const each of this.#plans) await awaitCopies(each);
  }

  /**
   * Prints what would happen to each deployed application if a node died. Then prints a summary of the notes
   * that the deployment has collected.
   */
  async report(code: number): Promise<void> {
    const [{ api, io }] = this.#plans;
    for (const { project, notes } of this.#plans) {
      await printForecast(project.application.name, { api, io, notes, hasFailed: code !== exitCode.ok });
      if (code === exitCode.ok) await notes.remember();
    }
    await this.#progress.disposeAsync();
    for (const { notes } of this.#plans) await notes.summarize();
  }

  /**
   * Prints which directories have become managed directories. A deployment that has failed may have converted
   * some too.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#progress.disposeAsync();
    await reportManagedDirectories(this.#plans).catch(warn(this.#plans[0].io));
  }

  async #keepChanges(): Promise<void> {
    await this.#journal.end("succeeded");
    for (const each of this.#plans) {
      await each.migration?.reportSuccess();
      const volumes = await volumesToBackUp(each);
      if (volumes.length > 0) await takeFirstBackup(volumes, each);
    }
  }

  /**
   * Rolls back a failed deployment: restarts the services that it stopped, and deletes the data that it
   * copied. A background cleanup process retries whatever cannot be undone yet.
   */
  async #rollBack(): Promise<void> {
    const journal = this.#journal;
    const [first] = this.attempts;
    const { io } = first;
    // Ignore a second ctrl-c, so that the rollback can get the services running again.
    using _ignored = untilInterrupted(io);
    const outcome = await this.#undo(journal, first).catch((error) =>
      io.err(formatLines([`warning: ${reasonOf(error)}; the rollback is retried in the background`]))
    );
    if (outcome === "serving") return await this.#keepChanges();
    // If the rollback failed with an error, the migration from Docker may have succeeded after all. Keep the
    // data that was copied into volumes, because it may be in use.
    if (outcome === undefined && journal.changes.takeOvers.length > 0) return;
    for (const each of this.attempts.toReversed()) {
      // Skip the cleanup of an application if this command never began to copy data into its volumes. Any
      // stored consent to convert its directories may then come from another command, and must not be
      // withdrawn.
      if (each.request.application!.sources!.copyId === "") continue;
      await withdrawUnusedConsents(each).catch(warn(io));
      await cancelCopy(each.request.application!, each).catch(warn(io));
    }
    if (outcome === "undone") await journal.end("failed");
  }
}

/** Returns a handler that prints an error as a warning. */
function warn(io: Io): (error: unknown) => Promise<void> {
  return (error) => io.err(formatLines([`warning: ${reasonOf(error)}`]));
}
