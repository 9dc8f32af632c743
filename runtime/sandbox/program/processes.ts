import { INHERITED_PREFIX } from "../../contract/helper.ts";
import { LIGHT_TIMERS } from "../../deno/light_timers.ts";
import type { WindowSize } from "../../engine.ts";
import { RuntimeError } from "../../lib/errors.ts";
import { type Call, type Command, encodeJson, MAX_PROCESS_BYTES, MAX_PROCESSES } from "../calls.ts";
import { resizeTerminal, spawn } from "./spawn.ts";
import { libc, Pipe, type Poller } from "./system.ts";
import { findUser } from "./users.ts";

/** How long the children of an exited process may be silent before its output counts as complete, in milliseconds. */
const DRAIN_IDLE_MS = 100;
/** Maximum output that is passed on after the exit of a process, in bytes. It is the largest capacity of two pipes. */
const MAX_DRAIN_BYTES = 2 << 20;
const READ_BYTES = 64 << 10;
const SIGKILL = 9, WNOHANG = 1;

const { setTimeout, clearTimeout } = LIGHT_TIMERS;

interface Exit {
  exitCode: number;
  isTimedOut: boolean;
}

/** The processes that the helper has started, until their output is complete. */
export class Processes {
  readonly #byPid = new Map<number, Process>();
  readonly #env = containerVariables();

  constructor(private readonly poller: Poller) {}

  start(command: Command, call: Call): Promise<Exit> {
    if (this.#byPid.size >= MAX_PROCESSES) {
      throw new RuntimeError("exhausted", `${MAX_PROCESSES} commands are running already; kill one of them`);
    }
    const user = command.user === undefined ? undefined : findUser(command.user);
    const own = [...command.claimEnv ?? [], ...command.env ?? []].map((entry) => entry.split(/=(.*)/s, 2));
    const env = {
      ...command.terminal && { TERM: "xterm" },
      ...this.#env,
      ...user && { HOME: user.home, USER: user.name, LOGNAME: user.name },
      ...Object.fromEntries(own),
    };
    const { pid, input, outputs } = spawn(command, { env, user });
    const pipe = (fd: number): Pipe => new Pipe(fd, this.poller);
    const process = new Process(pid, command, input === undefined ? undefined : pipe(input));
    this.#byPid.set(pid, process);
    void process.run(outputs.map(pipe), () => this.reap()).then(() => {
      if (this.#byPid.get(pid) === process) this.#byPid.delete(pid);
    });
    if (!command.isBackground) call.signal.addEventListener("abort", () => process.kill(SIGKILL));
    return process.follow(call);
  }

  get(pid: number): Process {
    const process = this.#byPid.get(pid);
    if (process === undefined) throw new RuntimeError("not-found", "no running command has this pid");
    return process;
  }

  async list(call: Call): Promise<void> {
    for (const { pid, command: { args, env, workingDirectory } } of [...this.#byPid.values()]) {
      const whole = encodeJson({ pid, args, env, workingDirectory });
      const isShort = whole.length <= MAX_PROCESS_BYTES;
      await call.send("message", isShort ? whole : encodeJson({ pid, args: [args[0].slice(0, 256)] }));
    }
  }

  /** Collects the exit codes of all children that have exited. */
  reap(): void {
    const status = new Int32Array(1);
    for (let pid; (pid = libc.waitpid(-1, status, WNOHANG)) > 0;) {
      const signalNumber = status[0] & 0x7f;
      this.#byPid.get(pid)?.onExit(signalNumber === 0 ? status[0] >> 8 : 128 + signalNumber);
    }
  }
}

class Process {
  /** The calls that get the output. The slowest of them sets its pace. Without any, the output is dropped. */
  readonly #readers = new Set<Call>();
  readonly #exited = Promise.withResolvers<number>();
  readonly #ended = Promise.withResolvers<Exit>();
  #hasExited = false;
  #drainedBytes = 0;
  /** Number of chunks that wait for a reader. */
  #sending = 0;

  constructor(readonly pid: number, readonly command: Command, private readonly input?: Pipe) {}

  /** Passes the output on. Resolves once the process has exited and its output is complete. */
  async run(outputs: Pipe[], reap: () => void): Promise<void> {
    const { timeoutMs } = this.command;
    let isTimedOut = false;
    const timer = timeoutMs && setTimeout(() => {
      isTimedOut = true;
      this.kill(SIGKILL);
    }, timeoutMs);
    const pumps = Promise.all(
      outputs.map((pipe, index) => this.#pump(pipe, index === 0 ? "data" : "stderr")),
    );
    // The end of the output usually means an exit, and comes before its signal.
    void pumps.then(reap);
    const exitCode = await this.#exited.promise;
    if (timer) clearTimeout(timer);
    this.input?.close();
    // A child that keeps the pipes open must not delay the end. The pumps go on, so that its writes do not fail.
    while (outputs.some(({ fd }) => fd >= 0)) {
      const idle = Promise.withResolvers<void>();
      const timer = setTimeout(() => idle.resolve(), DRAIN_IDLE_MS);
      await Promise.race([pumps, idle.promise]);
      clearTimeout(timer);
      const isFlowing = this.#sending > 0 || outputs.some(({ hasData }) => hasData);
      if (!isFlowing || this.#drainedBytes > MAX_DRAIN_BYTES) break;
    }
    this.#readers.clear();
    this.#ended.resolve({ exitCode, isTimedOut });
  }

  /** Sends the pid and all further output to a call. */
  follow(call: Call): Promise<Exit> {
    void call.send(
      "message",
      encodeJson({ pid: this.pid, hasTerminal: this.command.terminal !== undefined }),
    );
    this.#readers.add(call);
    call.signal.addEventListener("abort", () => this.#readers.delete(call));
    return this.#ended.promise;
  }

  async writeInput(call: Call, { closes = false }): Promise<void> {
    if (this.input === undefined) throw new RuntimeError("precondition", "it was started without input");
    if (closes && this.command.terminal) {
      throw new RuntimeError("invalid", "the input of a terminal cannot be closed; send Ctrl-D");
    }
    for await (const { kind, payload } of call.frames()) if (kind === "data") await this.input.write(payload);
    if (closes) this.input.close();
  }

  resize(window: WindowSize): void {
    if (!this.command.terminal || !this.input) throw new RuntimeError("precondition", "it has no terminal");
    if (!this.#hasExited) resizeTerminal(this.input.fd, window);
  }

  /** Sends a signal to the process group. */
  kill(signalNumber: number): number {
    return this.#hasExited ? 0 : libc.kill(-this.pid, signalNumber);
  }

  onExit(exitCode: number): void {
    this.#hasExited = true;
    this.#exited.resolve(exitCode);
  }

  async #pump(pipe: Pipe, kind: "data" | "stderr"): Promise<void> {
    for await (const chunk of pipe.chunks(new Uint8Array(READ_BYTES))) {
      if (this.#hasExited) this.#drainedBytes += chunk.length;
      this.#sending++;
      await Promise.all([...this.#readers].map((call) => call.send(kind, chunk)));
      this.#sending--;
    }
  }
}

/** Returns the variables of the container. The container runtime adds HOME to the helper's own variables. */
function containerVariables(): Record<string, string> {
  const own = Deno.env.toObject();
  const inherited = Object.entries(own).filter(([name]) => name.startsWith(INHERITED_PREFIX))
    .map(([name, value]) => [name.slice(INHERITED_PREFIX.length), value]);
  return { HOME: own.HOME ?? "/", ...Object.fromEntries(inherited) };
}
