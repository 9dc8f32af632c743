import { existsSync } from "node:fs";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { sshArgs, sshReason } from "./ssh.ts";
import { UsageError } from "../exit.ts";
import type { Io } from "../io.ts";
import type { SshDestination } from "../parse/ssh_destination.ts";

/** Idle time after which ssh closes a shared connection that a killed command left open, in seconds. */
const IDLE_SECONDS = 120;

export interface SshLoginOptions {
  io: Io;
  /** Path of a private key. By default, ssh uses the keys from its configuration. */
  key?: string;
}

/** Runs one-line scripts with `sh` in a user's home directory. */
export interface Login {
  /**
   * Runs a script with `input` as its standard input. Returns the last line of its output, because a login shell may print others. Throws
   * an Error with the reason if it fails.
   */
  run(script: string, options?: ScriptOptions): Promise<string>;
}

interface ScriptOptions {
  input?: Uint8Array | string;
  signal?: AbortSignal;
}

/** Runs scripts on another machine over one connection, so that ssh asks for a password only once. Failures throw an Error with the reason. */
export class SshLogin implements Login, AsyncDisposable {
  private constructor(
    private readonly destination: SshDestination,
    /** Private directory that holds the connection's control socket. */
    private readonly dir: string,
    private readonly options: SshLoginOptions,
  ) {}

  /** Prepares a login; the first script connects. Throws {@linkcode UsageError} if the key does not exist. */
  static async open(destination: SshDestination, options: SshLoginOptions): Promise<SshLogin> {
    // Check the key here, because ssh only warns about a missing key file.
    if (options.key !== undefined && !existsSync(options.key)) {
      throw new UsageError(`--ssh-key: there is no file "${options.key}"`);
    }
    // Use /tmp rather than TMPDIR, whose path can be too long for a socket address.
    return new SshLogin(destination, await Deno.makeTempDir({ dir: "/tmp", prefix: "hypercore-" }), options);
  }

  async run(script: string, { input, signal }: ScriptOptions = {}): Promise<string> {
    const args = ["-T", ...sshArgs(this.destination, `echo; ${script}`)];
    const ssh = this.#spawn(args, { stdin: input === undefined ? "null" : "piped", signal });
    return await lastLine(ssh, input).catch((cause) => {
      const isRefused = /Permission denied \(/.test(reasonOf(cause));
      if (!isRefused || this.options.io.env("SUDO_USER") === undefined) throw cause;
      const advice = "With sudo, ssh uses the keys of root; pass your key with --ssh-key";
      throw new Error(`${reasonOf(cause)} ${advice}`, { cause });
    });
  }

  /**
   * Runs a script with its output shown to the user. If there is a terminal, the user can answer the script's
   * prompts. Returns whether the script succeeded.
   */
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

/** Returns a `Login` that runs scripts on this machine as the current user, without ssh. */
export function localLogin(io: Io): Login {
  return {
    async run(script, { input, signal } = {}) {
      signal?.throwIfAborted();
      const shell = new Deno.Command("sh", {
        args: ["-c", `cd && ${script}`],
        env: io.environment(),
        stdin: input === undefined ? "null" : "piped",
        stdout: "piped",
        stderr: "piped",
        signal,
      });
      return await lastLine(shell.spawn(), input);
    },
  };
}

/**
 * Creates a private directory for uploads. Its relative path needs no shell quoting. Disposal removes the
 * directory, or prints a warning if that fails.
 */
export async function makeUploadDirectory(
  login: Login,
  { io, signal, machine }: { io: Io; signal: AbortSignal; machine: string },
): Promise<{ path: string } & AsyncDisposable> {
  // Create the upload directory in the remote user's home directory, because /tmp may be mounted with noexec.
  const path = `./.hypercore-${crypto.randomUUID()}`;
  await login.run(commandLine`mkdir -m 700 ${path}`, { signal });
  return {
    path,
    async [Symbol.asyncDispose]() {
      await login.run(commandLine`rm -rf ${path}`).catch((error) =>
        io.err(
          `warning: the temporary directory ${path} could not be removed from ${machine}: ${
            reasonOf(error)
          }\n`,
        )
      );
    },
  };
}

async function lastLine(child: Deno.ChildProcess, input: ScriptOptions["input"]): Promise<string> {
  const bytes = typeof input === "string" ? new TextEncoder().encode(input) : input;
  const [{ code, stdout, stderr }, [sent]] = await Promise.all([
    child.output(),
    Promise.allSettled([bytes && ReadableStream.from([bytes]).pipeTo(child.stdin)]),
  ]);
  if (code !== 0) throw new Error(sshReason(code, new TextDecoder().decode(stderr)));
  if (sent.status === "rejected") throw sent.reason;
  return new TextDecoder().decode(stdout).trimEnd().split("\n").at(-1)!;
}
