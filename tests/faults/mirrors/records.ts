import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { readCounters } from "../../../runtime/kernel/kernel_files.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";

const ARGS = ["-I", "-S", fileURLToPath(new URL("./records.py", import.meta.url))];

/** The parallel writers of records.py in a directory, and the records that they have had confirmed. Needs root. */
export class Records {
  /** Number of times that the free space was trimmed. */
  trims = 0;
  /** Numbers of confirmed records by writer; empty until the writers have started. */
  #counts: Record<string, number> = {};
  readonly #process: Deno.ChildProcess;
  readonly #ended: Promise<unknown>;
  #failure?: string;
  #isSolo = false;

  constructor(dir: string) {
    const args = [...ARGS, "write", dir];
    this.#process = new Deno.Command("python3", { args, stdin: "piped", stdout: "piped", stderr: "piped" })
      .spawn();
    this.#ended = Promise.all([
      new Response(this.#process.stderr).text(),
      this.#count(),
      this.#process.status,
    ])
      .then(([text]) => this.#failure = text).finally(() => this.#process.stdin.abort());
  }

  get total(): number {
    return Object.values(this.#counts).reduce((sum, count) => sum + count, 0);
  }

  /** Waits until each writer has `count` more records. Throws if one fails. */
  async eachConfirms(count: number): Promise<void> {
    await this.#until(() => this.total > 0);
    const before = Object.entries(this.#counts);
    await this.#until(() => before.every(([name, former]) => this.#counts[name] >= former + count));
  }

  /** Waits for `count` more records of any writers. Throws if one fails. */
  async confirm(count: number): Promise<void> {
    const before = this.total;
    await this.#until(() => this.total >= before + count);
  }

  /** Runs `work` while the writers are stopped. Returns their numbers of confirmed records at that time. */
  async whilePaused(work: () => Promise<unknown>): Promise<Record<string, number>> {
    const tasks = `/proc/${this.#process.pid}/task`;
    this.#signal("SIGSTOP");
    try {
      await this.#until(() =>
        readdirSync(tasks).every((id) => readCounters(`${tasks}/${id}/stat`).includes(") T "))
      );
      await work();
      return { ...this.#counts };
    } finally {
      this.#signal("SIGCONT");
    }
  }

  /** Ends all writers but one, and waits for that. */
  async keepOnly(name: string): Promise<void> {
    await new Blob([`${name}\n`]).stream().pipeTo(this.#process.stdin);
    await this.#until(() => this.#isSolo);
  }

  /** Lets no further record be confirmed. Resolves with the error of a writer or with "", once the volume has released them. */
  async kill(): Promise<string> {
    this.#signal("SIGKILL");
    await this.#ended;
    return this.#failure!;
  }

  /** Names the confirmed records that are missing or damaged in a directory. Only after {@linkcode kill}, or with the `counts` of a pause. */
  async lostIn(dir: string, counts = this.#counts): Promise<string[]> {
    const args = [...ARGS, "check", dir, JSON.stringify(counts)];
    const { code, stdout, stderr } = await runCommand({ program: "python3", args, timeoutMs: DEADLINE_MS });
    assert.equal(code, 0, stderr);
    return stdout.split("\n").filter(Boolean);
  }

  #signal(signal: Deno.Signal): void {
    try {
      this.#process.kill(signal);
    } catch (error) {
      // The process has already ended.
      if (!(error instanceof TypeError)) throw error;
    }
  }

  async #until(isDone: () => boolean): Promise<void> {
    await until(() => `the writers go on after ${JSON.stringify(this.#counts)}`, () => {
      if (this.#failure !== undefined) throw new Error(`the writers have ended: ${this.#failure}`);
      return isDone();
    });
  }

  async #count(): Promise<void> {
    let rest = "";
    for await (const part of this.#process.stdout.pipeThrough(new TextDecoderStream())) {
      const lines = (rest + part).split("\n");
      rest = lines.pop()!;
      for (const line of lines) {
        if (line.startsWith("{")) this.#counts = JSON.parse(line);
        else if (line === "trim") this.trims++;
        else if (line === "solo") this.#isSolo = true;
        else this.#counts[line]++;
      }
    }
  }
}
