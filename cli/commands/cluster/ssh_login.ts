import { sshArgs, sshReason } from "../../client/ssh.ts";
import type { Io } from "../../io.ts";
import type { SshDestination } from "../../parse/ssh_destination.ts";

/** Time after which ssh closes a shared connection that a killed command has left, seconds. */
const IDLE_SECONDS = 120;

export interface SshLoginOptions {
  io: Io;
  /** File with a private key; those of ssh's configuration by default. */
  key?: string;
}

/** Runs scripts on another machine over one connection, so that ssh asks for a password only once. Failures throw an Error with the reason. */
export class SshLogin implements AsyncDisposable {
  private constructor(
    private readonly destination: SshDestination,
    /** Private folder of the connection's socket. */
    private readonly dir: string,
    private readonly options: SshLoginOptions,
  ) {}

  /** Prepares a login; the first script connects. */
  static async open(destination: SshDestination, options: SshLoginOptions): Promise<SshLogin> {
    // Not in TMPDIR, which can be too long for the address of a socket.
    return new SshLogin(destination, await Deno.makeTempDir({ dir: "/tmp", prefix: "hypercore-" }), options);
  }

  /** Runs a script with `input` as its standard input. Returns the last line of its output, because a login shell may print others. */
  async run(
    script: string,
    { input, signal }: { input?: ReadableStream<Uint8Array>; signal?: AbortSignal } = {},
  ): Promise<string> {
    const ssh = this.#spawn(["-T", ...sshArgs(this.destination, `echo; ${script}`)], {
      stdin: input ? "piped" : "null",
      signal,
    });
    const [{ code, stdout, stderr }, [sent]] = await Promise.all([
      ssh.output(),
      Promise.allSettled([input?.pipeTo(ssh.stdin)]),
    ]);
    if (code !== 0) throw new Error(sshReason(code, new TextDecoder().decode(stderr)));
    if (sent.status === "rejected") throw sent.reason;
    return new TextDecoder().decode(stdout).trimEnd().split("\n").at(-1)!;
  }

  /** Runs a script whose output the user sees, and whose questions they answer if they have a terminal. Returns whether it succeeded. */
  async show(script: string, signal: AbortSignal): Promise<boolean> {
    const { io } = this.options;
    const ssh = this.#spawn([io.stdinIsTerminal ? "-qt" : "-T", ...sshArgs(this.destination, script)], {
      stdin: io.stdinIsTerminal ? "inherit" : "null",
      signal,
    });
    await Promise.all([
      ssh.stdout.pipeTo(new WritableStream({ write: (part) => io.out(part) })),
      ssh.stderr.pipeTo(new WritableStream({ write: (part) => io.err(part) })),
    ]);
    return (await ssh.status).success;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const isConnected = (await Array.fromAsync(Deno.readDir(this.dir))).length > 0;
    if (isConnected) {
      await this.#spawn(["-O", "exit", "--", this.destination.login], { stdin: "null" }).output();
    }
    await Deno.remove(this.dir, { recursive: true });
  }

  #spawn(args: readonly string[], options: Deno.CommandOptions): Deno.ChildProcess {
    options.signal?.throwIfAborted();
    const { io, key } = this.options;
    const shared = [
      "-S",
      `${this.dir}/ssh`,
      "-o",
      "ControlMaster=auto",
      "-o",
      `ControlPersist=${IDLE_SECONDS}`,
    ];
    try {
      return new Deno.Command("ssh", {
        args: [...shared, ...key === undefined ? [] : ["-i", key], ...args],
        env: io.environment(),
        stdout: "piped",
        stderr: "piped",
        ...options,
      }).spawn();
    } catch (cause) {
      if (!(cause instanceof Deno.errors.NotFound)) throw cause;
      throw new Error("this machine has no ssh (Debian: apt-get install openssh-client)", { cause });
    }
  }
}
