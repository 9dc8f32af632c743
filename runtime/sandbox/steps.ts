import type { WindowSize } from "../engine.ts";
import { isObject } from "../lib/json.ts";
import { excerpt } from "../lib/text.ts";
import {
  type AsUser,
  type Change,
  type Command,
  type Entry,
  MAX_PROCESSES,
  type Request,
  type Upload,
  type Watch,
} from "./calls.ts";
import {
  batchOf,
  type Guard,
  isChange,
  isDiskSpace,
  isEntry,
  isExit,
  isProcess,
  isStart,
  isWatcher,
  isWritten,
  type ProcessEntry,
} from "./messages.ts";
import { type Channel, failure, Reply } from "./reply.ts";

/** Bytes to send. A call that fails stops reading them, and leaves it to the caller to close their source. */
export type Content = Iterable<Uint8Array> | AsyncIterable<Uint8Array>;

/** The input of a call, and the signal that cancels the call. */
export interface StepOptions {
  data?: Content;
  signal: AbortSignal;
}

type Cancelable = Pick<StepOptions, "signal">;
type FileOptions = AsUser & Cancelable;
type WatchOptions = Omit<Watch, "path"> & Cancelable;

export type ProcessEvent =
  | { type: "stdout" | "stderr"; data: Uint8Array }
  /** After a signal, the exit code is 128 plus the signal's number. */
  | { type: "exit"; exitCode: number; isTimedOut: boolean };

/** A process in a sandbox. Disposal stops following it, and kills its group unless it runs in the background. */
export interface HelperProcess extends Disposable {
  /** The pid inside the sandbox. */
  pid: number;
  hasTerminal?: boolean;
  /** The output, with backpressure. The last event is the exit, or else the iteration throws. */
  events: AsyncIterable<ProcessEvent>;
}

export interface HelperFile extends Disposable {
  /** The content, if it has arrived in one piece. */
  whole?: Uint8Array;
  chunks: AsyncIterable<Uint8Array>;
}

/**
 * Runs commands and moves files in one sandbox, on any node. The sandbox can delay any answer for ever, so each call
 * needs a signal. All errors are `RuntimeError`s, and those that the helper has reported are `StepError`s.
 */
export abstract class Steps {
  /** Sends a request and its input to the helper. */
  abstract open(request: Request, options: StepOptions): Channel | Promise<Channel>;

  /** Throws `invalid` if the program or the directory is missing. */
  start(command: Command, signal: AbortSignal): Promise<HelperProcess> {
    return this.#follow(`run ${quoted(command.args[0] ?? "")}`, { method: "start", command }, signal);
  }

  /** Follows a running process, from its next output on. */
  connect(pid: number, signal: AbortSignal): Promise<HelperProcess> {
    return this.#follow(`connect to process ${pid}`, { method: "connect", pid }, signal);
  }

  /** Returns the running processes that the helper has started. Of a very long command, it shows only the program. */
  async list(signal: AbortSignal): Promise<ProcessEntry[]> {
    using reply = await this.#call("list processes", { method: "list" }, { signal });
    const entries: ProcessEntry[] = [];
    for await (const entry of reply.messages(isProcess)) {
      if (entries.push(entry) > MAX_PROCESSES) throw reply.invalid();
    }
    return entries;
  }

  /** Sends a signal to the group of a process. */
  kill(pid: number, { signalNumber, signal }: Cancelable & { signalNumber: number }): Promise<void> {
    return this.send(`signal process ${pid}`, { method: "kill", pid, signalNumber }, { signal });
  }

  resize(pid: number, { window, signal }: Cancelable & { window: WindowSize }): Promise<void> {
    return this.send(`resize the terminal of process ${pid}`, { method: "resize", pid, window }, { signal });
  }

  /** Writes to the input of a process. With `closes`, the process then reads the end of the file. */
  writeInput(pid: number, { closes, ...input }: Required<StepOptions> & { closes?: boolean }): Promise<void> {
    return this.send(`write to process ${pid}`, { method: "writeInput", pid, closes }, input);
  }

  /** Opens a regular file. */
  async readFile(path: string, { user, signal }: FileOptions): Promise<HelperFile> {
    using undo = new DisposableStack();
    const request: Request = { method: "readFile", path, user };
    const reply = undo.use(await this.#call(`read ${quoted(path)}`, request, { signal }));
    const first = await reply.next("data", "end");
    let part = first.kind === "end" ? first : await reply.next("data", "end");
    const head = first.kind === "end" ? new Uint8Array() : first.payload;
    async function* chunks(): AsyncGenerator<Uint8Array> {
      for (yield head; part.kind !== "end"; part = await reply.next("data", "end")) yield part.payload;
    }
    undo.move();
    const whole = part.kind === "end" ? head : undefined;
    return { whole, chunks: chunks(), [Symbol.dispose]: () => reply[Symbol.dispose]() };
  }

  /** Creates or replaces a regular file, and returns its full path. After a failure, the old file is unchanged. */
  async writeFile(
    path: string,
    { data, signal, ...upload }: Required<StepOptions> & Omit<Upload, "path">,
  ): Promise<string> {
    const request: Request = { method: "writeFile", path, ...upload };
    return (await this.#ask(`write ${quoted(path)}`, request, { data, signal, guard: isWritten })).path;
  }

  stat(path: string, { user, signal }: FileOptions): Promise<Entry> {
    return this.#ask(`look up ${quoted(path)}`, { method: "stat", path, user }, { signal, guard: isEntry });
  }

  /** Creates a directory with its parents. Throws `already-exists` if the directory exists. */
  makeDirectory(path: string, { user, signal }: FileOptions): Promise<Entry> {
    const request: Request = { method: "makeDirectory", path, user };
    return this.#ask(`create directory ${quoted(path)}`, request, { signal, guard: isEntry });
  }

  /** Renames an entry, and creates the parents of the destination. Replaces what rename(2) replaces. */
  move(path: string, { destination, user, signal }: FileOptions & { destination: string }): Promise<Entry> {
    const request: Request = { method: "move", path, destination, user };
    return this.#ask(`move ${quoted(path)} to ${quoted(destination)}`, request, { signal, guard: isEntry });
  }

  /** Removes an entry with all that it contains, if it exists. */
  remove(path: string, { user, signal }: FileOptions): Promise<void> {
    return this.send(`remove ${quoted(path)}`, { method: "remove", path, user }, { signal });
  }

  /** Yields a directory's entries in batches: by name, and each directory before its content. */
  listDirectory(path: string, { signal, ...rest }: FileOptions & { depth: number }): AsyncGenerator<Entry[]> {
    const request: Request = { method: "listDirectory", path, ...rest };
    return this.#batches(`list ${quoted(path)}`, request, { signal, guard: isEntry });
  }

  /** Yields an empty batch once a directory is watched, and then its changes. */
  watch(path: string, { signal, ...rest }: WatchOptions): AsyncGenerator<Change[]> {
    const request: Request = { method: "watch", path, ...rest };
    return this.#batches(`watch ${quoted(path)}`, request, { signal, guard: isChange });
  }

  /** Returns the id of a watcher that keeps a directory's changes in the sandbox until they are polled. */
  async addWatcher(path: string, { signal, ...rest }: WatchOptions): Promise<string> {
    const request: Request = { method: "addWatcher", path, ...rest };
    return (await this.#ask(`watch ${quoted(path)}`, request, { signal, guard: isWatcher })).id;
  }

  pollWatcher(id: string, signal: AbortSignal): AsyncGenerator<Change[]> {
    const request: Request = { method: "pollWatcher", id };
    return this.#batches(`poll watcher ${quoted(id)}`, request, { signal, guard: isChange });
  }

  removeWatcher(id: string, signal: AbortSignal): Promise<void> {
    return this.send(`remove watcher ${quoted(id)}`, { method: "removeWatcher", id }, { signal });
  }

  /** Measures the file system of the sandbox's root. */
  diskSpace(signal: AbortSignal): Promise<{ usedBytes: number; totalBytes: number }> {
    return this.#ask("measure the disk", { method: "diskSpace" }, { signal, guard: isDiskSpace });
  }

  /** Makes a call without a result. */
  protected async send(action: string, request: Request, options: StepOptions): Promise<void> {
    await this.#ask(action, request, { ...options, guard: isObject });
  }

  async #ask<T>(action: string, request: Request, options: StepOptions & { guard: Guard<T> }): Promise<T> {
    using reply = await this.#call(action, request, options);
    return reply.checked(await reply.next("end"), options.guard);
  }

  async *#batches<T>(action: string, request: Request, options: StepOptions & { guard: Guard<T> }) {
    using reply = await this.#call(action, request, options);
    for await (const { items } of reply.messages(batchOf(options.guard))) yield items;
  }

  async #follow(action: string, request: Request, signal: AbortSignal): Promise<HelperProcess> {
    using undo = new DisposableStack();
    const reply = undo.use(await this.#call(action, request, { signal }));
    const { pid, hasTerminal } = reply.checked(await reply.next("message"), isStart);
    undo.move();
    return { pid, hasTerminal, events: eventsOf(reply), [Symbol.dispose]: () => reply[Symbol.dispose]() };
  }

  async #call(action: string, request: Request, options: StepOptions): Promise<Reply> {
    try {
      return new Reply(await this.open(request, options), action);
    } catch (error) {
      throw failure(action, error);
    }
  }
}

async function* eventsOf(reply: Reply): AsyncGenerator<ProcessEvent> {
  let part;
  while ((part = await reply.next("data", "stderr", "end")).kind !== "end") {
    yield { type: part.kind === "data" ? "stdout" : "stderr", data: part.payload };
  }
  const { exitCode, isTimedOut = false } = reply.checked(part, isExit);
  yield { type: "exit", exitCode, isTimedOut };
}

function quoted(text: string): string {
  return `"${excerpt(text, 256)}"`;
}
