import type { WindowSize } from "../../engine.ts";
import { RuntimeError } from "../../lib/errors.ts";
import type { Command } from "../calls.ts";
import { attempt } from "./entries.ts";
import {
  checked,
  cString,
  libc,
  makePipe,
  O_CLOEXEC,
  O_NOCTTY,
  O_RDWR,
  systemError,
  textAt,
} from "./system.ts";
import { become, resolve, type User } from "./users.ts";

const F_DUPFD_CLOEXEC = 1030, TIOCSWINSZ = 0x5414;
/** Flags of posix_spawn(3): reset the signals' handlers and their mask, and start a new session. */
const SPAWN_FLAGS = 0x04 | 0x08 | 0x80;
/** More than the size of the structures of posix_spawn(3) and of a set of signals, in bytes. */
const STRUCTURE_BYTES = 512;

/** A process that leads a new session, and the helper's descriptors of its streams. */
export interface Spawned {
  pid: number;
  input?: number;
  /** Stdout and stderr, or only the terminal. */
  outputs: number[];
}

/** Starts a process with the variables `env`. Unlike a fork of Deno, this copies no page tables. */
export function spawn(
  command: Command,
  { env, user }: { env: Record<string, string>; user?: User },
): Spawned {
  const { args, terminal } = command;
  // The user must also own the pipes and the terminal, to open them again as /dev/stdout or /dev/tty.
  using _identity = user && become(user);
  const workingDirectory = directoryOf(command, user);
  const actions = new Uint8Array(STRUCTURE_BYTES);
  using afterwards = new DisposableStack();
  using undo = new DisposableStack();
  libc.posix_spawn_file_actions_init(actions);
  afterwards.defer(() => libc.posix_spawn_file_actions_destroy(actions));
  const own = (fd: number): number => undo.adopt(checked(fd), libc.close);
  const pipeTo = (target: number): number => {
    const [theirs, ours] = target === 0 ? makePipe() : makePipe().reverse();
    libc.posix_spawn_file_actions_adddup2(actions, afterwards.adopt(theirs, libc.close), target);
    return own(ours);
  };
  const openAsInput = (path: string): void =>
    void libc.posix_spawn_file_actions_addopen(actions, 0, cString(path), O_RDWR, 0);

  let streams: Omit<Spawned, "pid">;
  if (terminal) {
    const master = own(libc.open(cString("/dev/ptmx"), O_RDWR | O_NOCTTY | O_CLOEXEC, 0));
    checked(libc.unlockpt(master));
    resizeTerminal(master, terminal);
    // The first terminal that the leader of a session opens becomes its controlling terminal.
    openAsInput(textAt(libc.ptsname(master)));
    for (const target of [1, 2]) libc.posix_spawn_file_actions_adddup2(actions, 0, target);
    streams = { input: own(libc.fcntl(master, F_DUPFD_CLOEXEC, 0)), outputs: [master] };
  } else {
    if (!command.stdin) openAsInput("/dev/null");
    streams = { input: command.stdin ? pipeTo(0) : undefined, outputs: [pipeTo(1), pipeTo(2)] };
  }
  if (workingDirectory) libc.posix_spawn_file_actions_addchdir_np(actions, cString(workingDirectory));

  const attributes = new Uint8Array(STRUCTURE_BYTES);
  libc.posix_spawnattr_init(attributes);
  libc.posix_spawnattr_setsigdefault(attributes, new Uint8Array(STRUCTURE_BYTES).fill(255));
  libc.posix_spawnattr_setflags(attributes, SPAWN_FLAGS);
  const [argv, envp] = [args, Object.entries(env).map((entry) => entry.join("="))].map(cStrings);
  // posix_spawnp searches the PATH of its caller.
  Deno.env.set("PATH", env.PATH ?? "");
  const pid = new Int32Array(1);
  const error = libc.posix_spawnp(pid, cString(args[0]), actions, attributes, argv, envp);
  if (error !== 0) {
    const { code, reason } = systemError(error);
    // `not-found` would tell a client that its sandbox is gone.
    if (code === "not-found") {
      throw new RuntimeError("invalid", `${reason}; the pool's image must have this program`);
    }
    throw new RuntimeError(code === "denied" ? "invalid" : code, reason);
  }
  undo.move();
  return { pid: pid[0], ...streams };
}

export function resizeTerminal(fd: number, { rows, columns }: WindowSize): void {
  checked(libc.ioctl(fd, TIOCSWINSZ, new Uint16Array([rows, columns, 0, 0])));
}

/** Returns the directory in which a command starts. A user without a home starts where the helper did. */
function directoryOf({ workingDirectory }: Command, user: User | undefined): string | undefined {
  const path = user ? resolve(workingDirectory ?? "", user) : workingDirectory;
  if (!path || attempt(() => Deno.statSync(path).isDirectory)) return path;
  if (!workingDirectory) return undefined;
  throw new RuntimeError("invalid", `the working directory "${path.slice(0, 256)}" does not exist`);
}

/** Returns a null-terminated array of pointers to strings. The strings follow in the same buffer, which keeps them alive. */
function cStrings(texts: readonly string[]): Uint8Array<ArrayBuffer> {
  const strings = texts.map(cString);
  let at = 8 * (strings.length + 1);
  const bytes = new Uint8Array(new ArrayBuffer(strings.reduce((sum, { length }) => sum + length, at)));
  const address = Deno.UnsafePointer.value(Deno.UnsafePointer.of(bytes));
  const pointers = new BigUint64Array(bytes.buffer, 0, strings.length);
  for (const [index, string] of strings.entries()) {
    pointers[index] = address + BigInt(at);
    bytes.set(string, at);
    at += string.length;
  }
  return bytes;
}
