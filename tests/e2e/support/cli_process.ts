import { cacheEnv, GATE_AGENT_FLAGS, isOfGate } from "./deno_args.ts";
import type { Outcome } from "./live_agent.ts";

/** A command line for `cli_host.ts`. */
export interface CliRequest {
  id: number;
  args: readonly string[];
  env: Record<string, string>;
}

/** Exit code and output of a command line. */
export interface CliResponse extends Outcome {
  id: number;
}

const HOST = new URL("./cli_host.ts", import.meta.url).pathname;
const CONFIG = new URL("../../../deno.json", import.meta.url).pathname;
/** Exit code of a killed process. */
const KILLED = 128 + 9;

/**
 * A process that runs command lines of `hypercore` one after the other or at the same time. A process for each takes half a
 * second of CPU time, which would be half of that of all end-to-end tests.
 */
export class CliProcess {
  readonly #child: Deno.ChildProcess;
  readonly #requests: WritableStreamDefaultWriter<Uint8Array>;
  readonly #waiting = new Map<number, (response: Outcome) => void>();
  #count = 0;
  #isOver = false;

  /** `spawn` starts Deno with these arguments, in the network of the agent. */
  constructor(spawn: (args: string[], options: Deno.CommandOptions) => Deno.ChildProcess) {
    // In the gate, the host shares the agent's program and its compiled code.
    const bundle = isOfGate() ? Deno.env.get("HYPERCORE_BUNDLE")! : "";
    const flags = bundle ? GATE_AGENT_FLAGS : ["-A", "--no-check", "--config", CONFIG];
    this.#child = spawn(["run", ...flags, HOST], {
      env: { ...cacheEnv(["agent"]), HOSTED_BUNDLE: bundle },
      stdin: "piped",
      stdout: "piped",
      stderr: "inherit",
    });
    this.#requests = this.#child.stdin.getWriter();
    void this.#read();
  }

  get isOver(): boolean {
    return this.#isOver;
  }

  async run(args: readonly string[], env: Record<string, string>, deadlineMs: number): Promise<Outcome> {
    const { promise, resolve } = Promise.withResolvers<Outcome>();
    const request: CliRequest = { id: this.#count++, args, env };
    this.#waiting.set(request.id, resolve);
    const timer = setTimeout(() => this.kill(), deadlineMs);
    await this.#requests.write(new TextEncoder().encode(`${JSON.stringify(request)}\n`));
    const outcome = await promise;
    clearTimeout(timer);
    return outcome;
  }

  kill(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    try {
      this.#child.kill("SIGKILL");
    } catch (error) {
      // A power cut has killed it, and the end of its output is not read yet.
      if (!(error instanceof TypeError)) throw error;
    }
  }

  async #read(): Promise<void> {
    let rest = "";
    for await (const part of this.#child.stdout.pipeThrough(new TextDecoderStream())) {
      const lines = (rest + part).split("\n");
      rest = lines.pop()!;
      for (const line of lines) {
        const { id, ...outcome }: CliResponse = JSON.parse(line);
        this.#waiting.get(id)?.(outcome);
        this.#waiting.delete(id);
      }
    }
    this.#isOver = true;
    for (const resolve of this.#waiting.values()) resolve({ code: KILLED, out: "", err: "" });
    await this.#requests.abort().catch(() => {}); // the process has closed it
    await this.#child.status;
  }
}
