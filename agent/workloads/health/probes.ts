import type { ContainerEngine } from "../../../runtime/engine.ts";
import { ExecStartError } from "../../../runtime/io/exec_error.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Slots } from "../../../runtime/lib/locks.ts";
import { CheckShell, type CommandResult, MAX_CHECK_OUTPUT } from "./check_shell.ts";
import type { CheckResult } from "./schedule.ts";

/** Maximum length of the command's output in the reason of a failed check, characters. */
const MAX_REASON_OUTPUT = 160;

/** Dependencies of {@linkcode CommandProbe}. */
export interface CommandProbeOptions {
  engine: Pick<ContainerEngine, "exec">;
  /** Id of the container. */
  id: string;
  args: readonly string[];
  /** Limits the open shells of all workloads. Without a free slot, each check starts an exec process. */
  shells: Slots;
}

/** Checks a workload's health by running a command in its container. Runs one check at a time. */
export class CommandProbe implements AsyncDisposable {
  readonly #parts: CommandProbeOptions;
  #shell?: CheckShell;
  #slot?: Disposable;
  #hasNoShell = false;

  constructor(parts: CommandProbeOptions) {
    this.#parts = parts;
  }

  /** Runs the command once. Aborting `signal` kills the command's process group. */
  async run(signal: AbortSignal): Promise<CheckResult> {
    try {
      const shell = await this.#openShell(signal);
      const result = shell === undefined ? await this.#runOnce(signal) : await this.#runIn(shell, signal);
      return checkResult(result);
    } catch (error) {
      return { outcome: error instanceof ExecStartError ? "failed" : "unknown", reason: reasonOf(error) };
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const shell = this.#shell;
    this.#shell = undefined;
    await shell?.[Symbol.asyncDispose]();
    this.#slot?.[Symbol.dispose]();
    this.#slot = undefined;
  }

  /**
   * Returns the shell for the checks, and starts it if necessary. Returns undefined if the container has no shell or the limit of
   * open shells is reached.
   */
  async #openShell(signal: AbortSignal): Promise<CheckShell | undefined> {
    if (this.#shell !== undefined) return this.#shell;
    const { engine, id, args, shells } = this.#parts;
    if (this.#hasNoShell || shells.used >= shells.max) return undefined;
    this.#slot = shells.take();
    try {
      return this.#shell = await CheckShell.open(engine, id, { args, signal });
    } catch (error) {
      await this[Symbol.asyncDispose]();
      if (!(error instanceof ExecStartError)) throw error;
      this.#hasNoShell = true;
      return undefined;
    }
  }

  async #runIn(shell: CheckShell, signal: AbortSignal): Promise<CommandResult> {
    try {
      return await shell.run(signal);
    } catch (error) {
      await this[Symbol.asyncDispose]();
      throw error;
    }
  }

  async #runOnce(signal: AbortSignal): Promise<CommandResult> {
    const { engine, id, args } = this.#parts;
    await using session = await engine.exec(id, { args, endsGroup: true, signal });
    const decoder = new TextDecoder();
    let output = "";
    for await (const { data } of session.output) {
      output = (output + decoder.decode(data, { stream: true })).slice(-MAX_CHECK_OUTPUT);
    }
    return { exitCode: await session.exitCode, output };
  }
}

function checkResult({ exitCode, output }: CommandResult): CheckResult {
  if (exitCode === 0) return { outcome: "passed", reason: "" };
  const text = output.replace(/\p{Cc}+/gu, " ").trim().slice(-MAX_REASON_OUTPUT);
  return {
    outcome: "failed",
    reason: text === "" ? `exit code ${exitCode}` : `exit code ${exitCode}: ${text}`,
  };
}
