import { runCommand } from "../lib/command.ts";

/** Matches the error that programs print when they access a managed directory whose volume is not mounted. */
export const FAILS = /not connected/;

/** Runs a shell script with arguments. Returns its output, followed by its errors. */
export async function shell(script: string, ...args: string[]): Promise<string> {
  const { stdout, stderr } = await runCommand({
    program: "sh",
    args: ["-c", script, "sh", ...args],
    timeoutMs: 60_000,
  });
  return (stdout + stderr).trim();
}

/** A shell on the host that keeps its working directory and its open files between commands. */
export class OpenShell implements AsyncDisposable {
  readonly #child: Deno.ChildProcess;
  readonly #input: WritableStreamDefaultWriter<Uint8Array>;
  readonly #output: ReadableStreamDefaultReader<string>;

  /** Starts a bash shell for a test. `start` can replace the function that spawns the process. */
  constructor(start = (options: Deno.CommandOptions) => new Deno.Command("bash", options).spawn()) {
    this.#child = start({ stdin: "piped", stdout: "piped" });
    this.#input = this.#child.stdin.getWriter();
    this.#output = this.#child.stdout.pipeThrough(new TextDecoderStream()).getReader();
  }

  /** Starts a shell in a copy of this mount namespace. */
  static unshared(propagation: "slave" | "private"): OpenShell {
    const args = ["--mount", `--propagation=${propagation}`, "bash"];
    return new OpenShell((options) => new Deno.Command("unshare", { ...options, args }).spawn());
  }

  /** Returns the output and the errors of a command. */
  async run(command: string): Promise<string> {
    await this.#input.write(new TextEncoder().encode(`{ ${command}; } 2>&1; printf '\\0'\n`));
    let text = "";
    while (!text.endsWith("\0")) text += (await this.#output.read()).value ?? "\0";
    return text.slice(0, -1).trim();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.allSettled([this.#input.close(), this.#output.cancel(), this.#child.status]);
  }
}
