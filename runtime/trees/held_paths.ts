/**
 * Resolves paths of an untrusted tree in a child process, with the same guarantees as `foreign_trees.ts`. A
 * container's tree can include network file systems. If their server dies, only the child waits for it, and no
 * thread of the agent.
 *
 * @module
 */

import { constants } from "node:fs";
import { AbortScope, untilAborted } from "../lib/async.ts";
import { helperEnvironment, killChild } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { OPENAT2, PathError } from "./foreign_trees.ts";
import script from "./hold_path.pl" with { type: "text" };

/** Time after which a file system counts as unresponsive, in milliseconds. */
const RESOLVE_TIMEOUT_MS = 30_000;

/** A file that a child process keeps open until disposal. */
export interface HeldPath extends Disposable {
  /** Path in /proc that leads to exactly this file. Only child processes may use it, because access can block. */
  path: string;
  isDirectory: boolean;
  isFile: boolean;
  /** The errno of opening the requested `entry` without following a link or crossing a mount point, or 0. */
  entryErrno: number;
}

export interface HoldOptions {
  /** The directory at which the path starts. Symbolic links in its own path are followed. */
  top: { path: string };
  /** Whether to reject symbolic links. Otherwise they are resolved as if `top` were the root directory. */
  rejectsLinks?: boolean;
  /** Name of an entry to look up in the resolved directory. */
  entry?: string;
  signal?: AbortSignal;
}

type Answer = { errno: number } | { fd: number; mode: number; entryErrno: number };

/** Resolves a path. Throws {@linkcode PathError}, or `unavailable` if a file system does not respond. */
export async function holdPath(
  path: string,
  { top, rejectsLinks, entry = "", signal }: HoldOptions,
): Promise<HeldPath> {
  const { call, flags, beneath, inRoot, unresolved } = OPENAT2;
  const numbers = [
    call,
    flags,
    rejectsLinks ? beneath : inRoot,
    flags | unresolved.flags,
    unresolved.resolve,
  ];
  const child = new Deno.Command("perl", {
    args: ["-e", script, "--", top.path, path, entry, ...numbers.map(String)],
    env: helperEnvironment(),
    clearEnv: true,
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  using stack = new DisposableStack();
  // Do not wait for the exit, which an unresponsive file system can delay.
  stack.defer(() => {
    killChild(child);
    child.stdin.abort().catch(() => {}); // rejects if the process has already exited
  });
  using deadline = new AbortScope([signal], { timeoutMs: RESOLVE_TIMEOUT_MS });
  const answer = await untilAborted(answerOf(child), deadline.signal).catch((cause) => {
    if (signal?.aborted || !deadline.signal.aborted) throw cause;
    const reason = `a file system has not responded within ${
      RESOLVE_TIMEOUT_MS / 1000
    } s; try again once it does`;
    throw new RuntimeError("unavailable", reason, { cause });
  });
  if ("errno" in answer) throw new PathError(path, answer.errno);
  const held = stack.move();
  const type = answer.mode & constants.S_IFMT;
  return {
    path: `/proc/${child.pid}/fd/${answer.fd}`,
    isDirectory: type === constants.S_IFDIR,
    isFile: type === constants.S_IFREG,
    entryErrno: answer.entryErrno,
    [Symbol.dispose]: () => held.dispose(),
  };
}

/** Throws `unavailable` unless the file systems along a path of this machine respond. The path need not exist. */
export async function requireResponse(path: string): Promise<void> {
  try {
    (await holdPath(path, { top: { path: "/" } }))[Symbol.dispose]();
  } catch (error) {
    if (!(error instanceof PathError)) throw error;
  }
}

async function answerOf(child: Deno.ChildProcess): Promise<Answer> {
  // The script writes its short line at once, so the line arrives in one chunk.
  for await (const chunk of child.stdout) return JSON.parse(new TextDecoder().decode(chunk));
  throw new RuntimeError("failed", "the process that resolves the path has exited");
}
