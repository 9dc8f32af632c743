import { Agent, get } from "node:http";
import type { ContainerEngine, ProcessSession } from "../../../runtime/engine.ts";
import { ExecStartError } from "../../../runtime/io/exec_error.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Slots } from "../../../runtime/lib/locks.ts";
import type { CheckResult } from "./schedule.ts";
import type { ContainerInfo } from "../../../runtime/engine.ts";
import type { HealthTest } from "../../spec/health_check.ts";

/** Maximum length of the command's output in the reason of a failed check, characters. */
const MAX_REASON_OUTPUT = 160;

/** Maximum length of a health check's output, characters. Only the end of a longer output is kept. */
export const MAX_CHECK_OUTPUT = 4_096;

/** Control character that precedes the number and exit code of each check in the shell's output. */
const RECORD_SEPARATOR = "\x1e";
/** Shell loop that runs the command in its arguments once for each number on stdin, then prints the number and the exit code. */
const LOOP = `while read -r n; do "$@" </dev/null 2>&1; echo "${RECORD_SEPARATOR}$n $?"; done`;

/** Checks the health of one container. */
export interface Probe extends Partial<AsyncDisposable> {
  /** Runs a health check. Never rejects. */
  run(signal: AbortSignal): Promise<CheckResult>;
}

/** Returns the probe for a container's health check. */
export function openProbe(
  test: HealthTest,
  { container, engine, shells }: Pick<CommandProbeOptions, "engine" | "shells"> & {
    container: ContainerInfo;
  },
): Probe {
  const { id, address: hostname = "" } = container;
  if (test.kind === "command") return new CommandProbe({ engine, shells, id, args: test.args });
  return { run: (signal) => httpCheck({ ...test, hostname }, signal) };
}

interface CommandProbeOptions {
  engine: Pick<ContainerEngine, "exec">;
  /** Id of the container. */
  id: string;
  args: readonly string[];
  /** Limits the open shells of all workloads. Without a free slot, each check starts an exec process. */
  shells: Slots;
}

/** Checks a workload's health by running a command in its container. Runs one check at a time. */
export class CommandProbe implements AsyncDisposable {
  readonly #options: CommandProbeOptions;
  #shell?: CheckShell;
  #slot?: Disposable;
  #hasNoShell = false;

  constructor(options: CommandProbeOptions) {
    this.#options = options;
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
    const { engine, id, args, shells } = this.#options;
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
    const { engine, id, args } = this.#options;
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

/** Exit code of a command, and the end of its output. */
export interface CommandResult {
  exitCode: number;
  output: string;
}

/**
 * Long-lived shell in a container that runs the commands of health checks. A fork in this shell costs much less than a new exec
 * process; see docs/decisions/health-check-shell.md. Disposal kills the shell and a check in progress.
 */
export class CheckShell implements AsyncDisposable {
  readonly #session: ProcessSession;
  #checks = 0;
  #output = "";
  #pending?: PromiseWithResolvers<CommandResult>;
  #hasEnded = false;

  private constructor(session: ProcessSession) {
    this.#session = session;
    void this.#read();
  }

  /** Starts a shell. Throws like {@linkcode ContainerEngine.exec}, also if the container has no `/bin/sh`. */
  static async open(
    engine: Pick<ContainerEngine, "exec">,
    id: string,
    options: { args: readonly string[]; signal: AbortSignal },
  ): Promise<CheckShell> {
    const args = ["/bin/sh", "-c", LOOP, "health-check", ...options.args];
    return new CheckShell(
      await engine.exec(id, { args, stdin: true, endsGroup: true, signal: options.signal }),
    );
  }

  /**
   * Runs the command of the health check. Calls must not overlap. Rejects if the shell ends or `signal` aborts; the shell must then
   * be disposed of.
   */
  async run(signal: AbortSignal): Promise<CommandResult> {
    if (this.#hasEnded) throw killed();
    const pending = this.#pending = Promise.withResolvers<CommandResult>();
    pending.promise.catch(() => {}); // awaited below, unless the write fails
    const abort = () => pending.reject(signal.reason);
    signal.addEventListener("abort", abort, { once: true });
    if (signal.aborted) abort();
    this.#output = "";
    try {
      await this.#session.write(new TextEncoder().encode(`${++this.#checks}\n`));
      return await pending.promise;
    } finally {
      signal.removeEventListener("abort", abort);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#session[Symbol.asyncDispose]();
  }

  async #read(): Promise<void> {
    const decoder = new TextDecoder();
    try {
      for await (const { data } of this.#session.output) {
        this.#output += decoder.decode(data, { stream: true });
        this.#finish();
        this.#output = this.#output.slice(-MAX_CHECK_OUTPUT);
      }
    } catch {
      // A failed session is handled like one that has ended.
    }
    this.#hasEnded = true;
    this.#pending?.reject(killed());
  }

  /** Resolves the check in progress if its exit code has been printed. */
  #finish(): void {
    const end = this.#output.lastIndexOf(`${RECORD_SEPARATOR}${this.#checks} `);
    const exitCode = /^\S+ ([0-9]{1,3})\n/.exec(this.#output.slice(end))?.[1];
    if (end < 0 || exitCode === undefined) return;
    this.#pending?.resolve({
      exitCode: Number(exitCode),
      output: this.#output.slice(0, end).slice(-MAX_CHECK_OUTPUT),
    });
  }
}

function killed(): Error {
  return new Error("the shell of the health check was killed");
}

/**
 * Checks a container's health by a GET request. A status from 200 to 399 passes. The Host header is "localhost", which applications
 * with a list of allowed hosts usually accept.
 */
export function httpCheck(
  { hostname, port, path }: { hostname: string; port: number; path: string },
  signal: AbortSignal,
): Promise<CheckResult> {
  const { promise, resolve } = Promise.withResolvers<CheckResult>();
  const headers = { Host: "localhost", "User-Agent": "hypercore-health-check", Connection: "close" };
  // With NODE_USE_ENV_PROXY, any other agent would send the check to HTTP_PROXY.
  const agent = new Agent({ proxyEnv: {} });
  const request = get({ hostname, port, path, headers, agent, signal }, (response) => {
    const { statusCode = 0 } = response;
    response.destroy();
    const isPassed = statusCode >= 200 && statusCode < 400;
    resolve(isPassed ? { outcome: "passed", reason: "" } : failed(`status ${statusCode}`));
  });
  request.on("error", (error) => resolve(failed(reasonOf(error))));
  // If the response switches to another protocol (status 101), the request emits only this event.
  request.on("close", () => resolve(failed("no response")));
  return promise;

  function failed(reason: string): CheckResult {
    return { outcome: "failed", reason: `GET ${path}: ${reason}` };
  }
}
