import { Agent, get } from "node:http";
import type { ContainerEngine, ContainerInfo, ProcessSession } from "../../../runtime/engine.ts";
import { ExecStartError } from "../../../runtime/io/exec_error.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { CheckResult } from "./schedule.ts";
import { commandFailure, requestFailure } from "../../spec/redaction.ts";
import type { HealthTest } from "../../spec/health_check.ts";

/** Maximum number of characters of the command's output to include in the reason for a failed check. */
const MAX_REASON_OUTPUT = 160;

/** Maximum length of a health check's output, in characters. Only the end of a longer output is kept. */
export const MAX_CHECK_OUTPUT = 4_096;

/** Control character that precedes the id and exit code of each request in the shell's output. */
const RECORD_SEPARATOR = "\x1e";
/**
 * Shell loop that reads lines of the form `ID` or `ID run`, and responds to each with the id and an exit
 * code. `ID run` first runs the command given in the shell's arguments.
 */
const LOOP =
  /* sh */ `while read -r check_id check_verb; do case $check_verb in run) "$@" </dev/null 2>&1;; esac; ` +
    `echo "${RECORD_SEPARATOR}$check_id $?"; done`;

/** Checks the health of one container. */
export interface Probe extends Partial<AsyncDisposable> {
  /**
   * Whether the next check must first start the long-lived shell that runs the check commands in the
   * container, or reconnect to it.
   */
  readonly needsShell?: boolean;
  /**
   * Runs a health check. Calls `onLaunch` once the command is running or the request is sent. Never rejects.
   */
  run(signal: AbortSignal, onLaunch: () => void): Promise<CheckResult>;
  /**
   * Keeps the shell that runs a container's health check commands alive after this probe is disposed, so that
   * the next agent process can use the shell.
   */
  detach?(): void;
}

/** Returns the probe for a container's health check. */
export function openProbe(
  test: HealthTest,
  { container, engine }: Pick<CommandProbeOptions, "engine"> & {
    container: ContainerInfo;
  },
): Probe {
  const { id, address: hostname = "" } = container;
  if (test.kind === "command") return new CommandProbe({ engine, id, args: test.args });
  return {
    run(signal, onLaunch) {
      onLaunch();
      return httpCheck({ ...test, hostname }, signal);
    },
  };
}

interface CommandProbeOptions {
  engine: Pick<ContainerEngine, "exec">;
  /** Id of the container. */
  id: string;
  args: readonly string[];
}

/** Checks a workload's health by running a command in its container. Runs one check at a time. */
export class CommandProbe implements AsyncDisposable {
  readonly #options: CommandProbeOptions;
  #shell?: CheckShell;
  #hasNoShell = false;

  constructor(options: CommandProbeOptions) {
    this.#options = options;
  }

  get needsShell(): boolean {
    return this.#shell === undefined && !this.#hasNoShell;
  }

  /** Runs the health check command once. Aborting `signal` kills the command's process group. */
  async run(signal: AbortSignal, onLaunch: () => void): Promise<CheckResult> {
    try {
      if (this.needsShell) await this.#openShell(signal);
      if (this.#shell === undefined) return checkResult(await this.#runOnce(signal, onLaunch));
      onLaunch();
      return checkResult(await this.#shell.run(signal));
    } catch (error) {
      await this[Symbol.asyncDispose]();
      return { outcome: error instanceof ExecStartError ? "failed" : "unknown", reason: reasonOf(error) };
    }
  }

  detach(): void {
    this.#shell = undefined;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const shell = this.#shell;
    this.#shell = undefined;
    await shell?.[Symbol.asyncDispose]();
  }

  async #openShell(signal: AbortSignal): Promise<void> {
    const { engine, id, args } = this.#options;
    try {
      this.#shell = await CheckShell.open(engine, id, { args, signal });
    } catch (error) {
      if (!(error instanceof ExecStartError)) throw error;
      this.#hasNoShell = true;
    }
  }

  async #runOnce(signal: AbortSignal, onLaunch: () => void): Promise<CommandResult> {
    const { engine, id, args } = this.#options;
    await using session = await engine.exec(id, { args, endsGroup: true, healthCheck: "command", signal });
    onLaunch();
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
  return { outcome: "failed", reason: commandFailure(exitCode, text) };
}

/** Exit code of a command, and the end of its output. */
export interface CommandResult {
  exitCode: number;
  output: string;
}

/**
 * Long-lived shell in a container that runs the commands of health checks. A fork in this shell costs much less than a new exec
 * process; see docs/explanations/applications.md. Disposal kills the shell and a check in progress.
 */
export class CheckShell implements AsyncDisposable {
  readonly #session: ProcessSession;
  /**
   * Id of the latest request. It is random, because the shell's output can begin with a response to an
   * earlier agent.
   */
  #requestId = "";
  #output = "";
  #pending?: PromiseWithResolvers<CommandResult>;
  #hasEnded = false;

  private constructor(session: ProcessSession) {
    this.#session = session;
    void this.#read();
  }

  /**
   * Starts the shell that runs a container's health checks. If an earlier agent has left one running,
   * reattaches to it and waits for its last check to finish. Throws the errors of {@linkcode
   * ContainerEngine.exec}, for example if the container has no `/bin/sh`.
   */
  static async open(
    engine: Pick<ContainerEngine, "exec">,
    id: string,
    options: { args: readonly string[]; signal: AbortSignal },
  ): Promise<CheckShell> {
    const args = ["/bin/sh", "-c", LOOP, "health-check", ...options.args];
    const { signal } = options;
    await using undo = new AsyncDisposableStack();
    const session = await engine.exec(id, {
      args,
      stdin: true,
      endsGroup: true,
      healthCheck: "shell",
      signal,
    });
    const shell = undo.use(new CheckShell(session));
    await shell.#request("", signal);
    undo.move();
    return shell;
  }

  /**
   * Runs the command of the health check. Calls must not overlap. Rejects if the shell exits or `signal`
   * aborts; the shell must then be disposed of.
   */
  run(signal: AbortSignal): Promise<CommandResult> {
    return this.#request("run", signal);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#session[Symbol.asyncDispose]();
  }

  async #request(verb: "run" | "", signal: AbortSignal): Promise<CommandResult> {
    if (this.#hasEnded) throw killed();
    const pending = this.#pending = Promise.withResolvers<CommandResult>();
    pending.promise.catch(() => {}); // avoids an unhandled rejection if the write below fails, in which case the promise is never awaited
    const abort = () => pending.reject(signal.reason);
    signal.addEventListener("abort", abort, { once: true });
    if (signal.aborted) abort();
    this.#output = "";
    this.#requestId = crypto.randomUUID();
    try {
      await this.#session.write(new TextEncoder().encode(`${this.#requestId} ${verb}\n`));
      return await pending.promise;
    } finally {
      signal.removeEventListener("abort", abort);
    }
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
      // If reading the output of the health check's shell fails, continue as if the shell had exited.
    }
    this.#hasEnded = true;
    this.#pending?.reject(killed());
  }

  /** Completes the running health check, if the shell has printed the check's exit code. */
  #finish(): void {
    const end = this.#output.lastIndexOf(`${RECORD_SEPARATOR}${this.#requestId} `);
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
  // Use an HTTP agent without a proxy. With NODE_USE_ENV_PROXY, the default one would send the check to
  // HTTP_PROXY.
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
    return { outcome: "failed", reason: requestFailure(path, reason) };
  }
}
