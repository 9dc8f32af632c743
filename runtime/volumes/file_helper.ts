import { isDiskFull, RuntimeError } from "../lib/errors.ts";
import { helperEnvironment, killChild } from "../lib/command.ts";
import { directoryForChild } from "../lib/processes.ts";
import { type Access, sandboxed } from "./sandbox.ts";

/** Maximum number of characters to keep of a process's error output. Earlier output is discarded. */
const MAX_MESSAGE = 4_096;

/** A {@linkcode sandboxed} process such as `tar` or `rsync` that works on the files of a volume. Disposal terminates it. */
export class FileHelper implements AsyncDisposable {
  readonly #child: Deno.ChildProcess;
  readonly #input: WritableStreamDefaultWriter<Uint8Array>;
  readonly #message: Promise<string>;
  readonly #signal: AbortSignal;
  #isOpen = true;
  /** Error that the data source of {@linkcode feed} threw. */
  #failure: unknown;

  /** Starts the process, and terminates it if `signal` aborts. */
  constructor(
    program: string,
    args: readonly string[],
    { signal, ...access }: Access & { signal: AbortSignal },
  ) {
    signal.throwIfAborted();
    const command = sandboxed({ program, args }, access);
    this.#signal = signal;
    this.#child = new Deno.Command(command.program, {
      args: [...command.args],
      env: { ...helperEnvironment(), LC_ALL: "C" },
      clearEnv: true,
      cwd: directoryForChild(),
      stdin: "piped",
      stdout: "piped",
      stderr: "piped",
    }).spawn();
    this.#input = this.#child.stdin.getWriter();
    this.#message = readTail(this.#child.stderr);
    signal.addEventListener("abort", this.#kill, { once: true });
    // Close stdin once the process has exited. Otherwise, the relay process that rsync started would wait for
    // more input and never exit.
    void this.#child.status.then(() => this.#close());
  }

  get output(): ReadableStream<Uint8Array> {
    return this.#child.stdout;
  }

  /**
   * Writes `data` to the process's stdin, and closes it at the end of the data or when the process exits. Returns the error that
   * `data` threw, if any.
   */
  async feed(data: AsyncIterable<Uint8Array>): Promise<unknown> {
    try {
      for await (const part of data) if (!await this.#write(part)) return undefined;
    } catch (error) {
      return this.#failure = error;
    } finally {
      this.#close();
    }
  }

  /**
   * Waits for the process to exit, and returns its exit code. Throws a RuntimeError with the reason unless
   * the code is 0 or one of `accepted`.
   */
  async end({ accepted = [] }: { accepted?: readonly number[] } = {}): Promise<number> {
    const [{ code }, message] = await Promise.all([this.#child.status, this.#message]);
    this.#signal.throwIfAborted();
    if (code === 0 || accepted.includes(code)) return code;
    if (isDiskFull(message) || isDiskFull(this.#failure)) {
      throw new RuntimeError("exhausted", "the disk is full", { cause: this.#failure });
    }
    if (this.#failure instanceof RuntimeError) throw this.#failure;
    // The first line of the error output states the cause. Further lines are follow-up errors.
    const [reason] = message.trim().split("\n");
    throw new RuntimeError("failed", reason.replace(/^\S*tar: /, "") || "it was interrupted", {
      cause: this.#failure,
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#signal.removeEventListener("abort", this.#kill);
    this.#kill();
    await Promise.all([this.#child.status, this.#message]);
    await this.#child.stdout.cancel().catch(() => {}); // Ignore the error that is thrown if stdout is still being read.
  }

  readonly #kill = () => {
    this.#close();
    killChild(this.#child);
  };

  /** Writes to the standard input of the process. Returns false if the process has exited. */
  async #write(part: Uint8Array): Promise<boolean> {
    try {
      await this.#input.write(part);
      return true;
    } catch {
      return false;
    }
  }

  #close(): void {
    if (this.#isOpen) this.#input.close().catch(() => {}); // Ignore a failure to close the helper's input, which means that the helper process has exited.
    this.#isOpen = false;
  }
}

async function readTail(stream: ReadableStream<Uint8Array>): Promise<string> {
  let text = "";
  for await (const part of stream.pipeThrough(new TextDecoderStream())) {
    text = (text + part).slice(-MAX_MESSAGE);
  }
  return text;
}
