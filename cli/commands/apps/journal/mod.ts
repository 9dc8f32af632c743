/**
 * Makes a deployment that stops services or containers safe against losing its terminal or process. Each
 * change is first written to a journal (files.ts), from which undo.ts can reverse it. If the command dies, a
 * cleanup process does the undo (cleanup_process.ts). See docs/explanations/applications.md.
 */

import { resolve } from "node:path";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { makeDirectory, syncDirectory } from "../../../../runtime/lib/files.ts";
import { actionError, CommandError, exitCode } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { stateDirectory } from "../../../current_project/stored_consent.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { rootAccess } from "../deployment/root.ts";
import type { Changes, Journal } from "../deployment/changes.ts";
import { JOURNALS, lockLog, openJournals, startCleanupProcess, type StoredJournal } from "./files.ts";
import { LoggedOutput } from "./logged_output.ts";
import type { Recovering } from "./cleanup_process.ts";

/** The undo journal of one command. It is kept only in memory until {@linkcode begin} is called. */
export class CommandJournal implements Journal, AsyncDisposable {
  readonly changes: Changes = {
    copies: [],
    images: [],
    covers: [],
    stoppedServices: [],
    stoppedProjects: [],
    takeOvers: [],
    liftedBarriers: [],
    departures: [],
  };
  /** The command must write all its output through this object, so that the output is logged. */
  readonly output: LoggedOutput;
  readonly #directory: string | undefined;
  readonly #loadRecovery: Recovering["loadRecovery"];
  readonly #held = new DisposableStack();
  #file?: { path: string; content: StoredJournal };

  constructor(command: Pick<Deployment, "project" | "options" | "io"> & Recovering) {
    const { options, io } = command;
    this.output = new LoggedOutput(io);
    this.#loadRecovery = command.loadRecovery;
    const parent = io.startDetached && (rootAccess(command) ? options.dataDir : stateDirectory(io));
    this.#directory = parent && resolve(parent, JOURNALS);
  }

  /**
   * Waits for this user's earlier commands that are deploying the application, and undoes the changes of any
   * that died. Throws if the undo fails.
   */
  async awaitEarlier(application: string): Promise<void> {
    for (const path of this.#directory === undefined ? [] : openJournals(this.#directory)) {
      const { awaitJournal } = await import("./cleanup_process.ts");
      await awaitJournal(path, { application, loadRecovery: this.#loadRecovery, io: this.output.io });
    }
  }

  /**
   * Writes the deployment's undo journal to disk, and starts the process that undoes the deployment if this
   * command dies. Throws {@linkcode CommandError} on failure.
   */
  async begin(
    deployments: readonly Pick<Deployment, "project" | "options" | "action" | "io">[],
  ): Promise<void> {
    const [{ options, action, io }] = deployments;
    for (const signal of ["SIGHUP", "SIGTSTP"] as const) this.#held.defer(io.onSignal(signal, () => {}));
    if (io.startDetached === undefined) return;
    const applications = deployments.map(({ project }) => project.application.name);
    const path = `${this.#directory}/${applications[0]}.${new Date().toISOString()}`;
    try {
      if (this.#directory === undefined) throw new Error("HOME is not set");
      await makeDirectory(this.#directory, { mode: 0o700 });
      this.output.logTo(this.#held.use(await lockLog(path)));
      this.#file = {
        path,
        content: {
          applications,
          options: { ...options, dataDir: resolve(options.dataDir) },
          env: dockerVariables(io),
          changes: this.changes,
        },
      };
      await this.save();
      await startCleanupProcess(path, io);
    } catch (cause) {
      const reason = `the journal that allows a rollback after a crash cannot be set up: ${reasonOf(cause)}`;
      throw actionError(action, reason, { cause });
    }
    await io.err(`if this terminal disconnects, you can read the result in ${path}.log\n`);
  }

  add<Kind extends keyof Changes>(kind: Kind, change: Changes[Kind][number]): Promise<void> {
    (this.changes[kind] as unknown[]).push(change);
    return this.save();
  }

  async save(): Promise<void> {
    if (this.#file === undefined) return;
    const { path, content } = this.#file;
    await this.output.io.writePrivateFile(`${path}.json`, JSON.stringify(content)).catch((cause) => {
      throw new CommandError(`Cannot write "${path}.json": ${reasonOf(cause)}`, exitCode.failed, { cause });
    });
  }

  /**
   * Marks the undo journal as finished, with nothing left to undo. If the journal is disposed without this
   * call, the cleanup process undoes the deployment's changes.
   */
  async end(outcome: "succeeded" | "failed"): Promise<void> {
    if (this.#file === undefined) return;
    this.output.log(`the deployment has ${outcome}\n`);
    await Deno.remove(`${this.#file.path}.json`);
    await syncDirectory(this.#directory!);
    this.#file = undefined;
  }

  /** Writes the error that stops the command to the log, because the terminal may be gone. */
  logFailure(error: unknown): void {
    this.output.log(`hypercore: ${reasonOf(error)}\n`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#held.dispose();
    await this.output.flushed;
  }
}

function dockerVariables(io: Io): Record<string, string> {
  return Object.fromEntries(
    Object.entries(io.environment()).filter(([name]) => /^(PATH$|HOME$|DOCKER_)/.test(name)),
  );
}
