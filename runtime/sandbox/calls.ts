/**
 * The calls that share the helper's streams, as both ends see them.
 *
 * The agent begins with the frame `hello`, which closes all earlier calls. The helper repeats that frame's payload
 * outside of any frame, so that the agent can skip older output, and then sends a `hello` with its `version`.
 * That `hello` also names two spare pipes, `input` and `output`. If the agent can open them, it greets again and stays there.
 *
 * A call begins with the agent's `open`, which has a {@linkcode Request}. Each end then sends any number of `message`
 * (JSON), `data` and `stderr`. The agent's `end` ends its input, and its `close` cancels the call. The helper's `end`
 * ends the call, and has the result, or `{ error: { code, reason } }`. The receiver of these frames returns `credit`
 * as it consumes them, so that a stalled call neither fills its memory nor delays other calls.
 */

import type { RelayKeys } from "../contract/relay.ts";
import type { WindowSize } from "../engine.ts";
import { BoundedQueue } from "../lib/bounded_queue.ts";
import { type Frame, MAX_DATA_BYTES } from "./frames.ts";

/** Version of the requests. Raise it with each new method or field, so that an agent can tell what a helper ignores. */
export const HELPER_VERSION = 1;

/** Number of bytes that an end may send on a call before it waits for credit. It can exceed them by one frame. */
export const WINDOW_BYTES = 128 << 10;
/** The window of a file's transfer. */
const WIDE_WINDOW_BYTES = 1 << 20;
/** What a frame counts in addition to its payload, in bytes, so that the window also limits empty frames. */
const FRAME_COST_BYTES = 512;

/** Maximum number of running processes that a helper has started. */
export const MAX_PROCESSES = 256;
/** Maximum size of the JSON that describes a process in a list, in bytes. */
export const MAX_PROCESS_BYTES = 8 << 10;
/** Maximum number of entries in a directory's listing, and of the changes that wait for a watcher's client. */
export const MAX_ENTRIES = 50_000;
/** Maximum number of a sandbox's watchers. Each takes one of the kernel's instances of inotify. */
export const MAX_WATCHERS = 16;
/** Maximum size of a file's metadata, with the full names of its extended attributes, in bytes. */
export const MAX_METADATA_BYTES = 4_096;

export interface AsUser {
  /**
   * The user who runs a command or owns new files, and at whose home relative paths begin. "" means `user`, or the
   * container's user if that is not root or the image has no `user`. Without this field, the container's user and
   * working directory apply.
   */
  user?: string;
}

export interface Command extends AsUser {
  args: readonly string[];
  /** Variables as `KEY=value`, which override those of the container. */
  env?: readonly string[];
  /** Variables that lie between those of the container and `env`. A list of processes does not show them. */
  claimEnv?: readonly string[];
  workingDirectory?: string;
  /** Whether the process can get input. A process with a terminal always can. */
  stdin?: boolean;
  terminal?: WindowSize;
  /** Time after which the process group is killed. */
  timeoutMs?: number;
  /** Whether the process outlives its call, and the agent. By default, its process group is killed with the call. */
  isBackground?: boolean;
}

export interface Place extends AsUser {
  path: string;
}

export interface Upload extends Place {
  makesParents?: boolean;
  /** Replaces the metadata of the old file. */
  metadata?: Record<string, string>;
}

export interface Watch extends Place {
  isRecursive?: boolean;
  /** Whether a change comes with its entry, if that still exists. */
  hasEntries?: boolean;
}

/** A file, a directory or a symbolic link. */
export interface Entry {
  path: string;
  /** The type and the permissions, as in `st_mode`. */
  mode: number;
  sizeBytes: number;
  owner: string;
  group: string;
  modifiedMs: number;
  metadata: Record<string, string>;
  /** What a symbolic link leads to. The mode is 0 if that does not exist. */
  target?: { path: string; mode: number };
}

export const CHANGE_TYPES = ["create", "write", "remove", "rename", "chmod"] as const;

export interface Change {
  /** The path, relative to the watched directory. */
  name: string;
  /** The old name of a moved entry gets `rename`, and its new name `create`. */
  type: typeof CHANGE_TYPES[number];
  entry?: Entry;
}

export type Request =
  | { method: "start"; command: Command }
  | { method: "connect"; pid: number }
  | { method: "list" | "diskSpace" }
  | { method: "relay"; keys: RelayKeys }
  | { method: "kill"; pid: number; signalNumber: number }
  | { method: "resize"; pid: number; window: WindowSize }
  | { method: "writeInput"; pid: number; closes?: boolean }
  | { method: "readFile" | "stat" | "makeDirectory" | "remove" } & Place
  | { method: "writeFile" } & Upload
  | { method: "move"; destination: string } & Place
  | { method: "listDirectory"; depth: number } & Place
  | { method: "watch" | "addWatcher" } & Watch
  | { method: "pollWatcher" | "removeWatcher"; id: string };

/** One end of a call. It is the queue of the frames that the other end has sent. */
export class Call extends BoundedQueue<Frame> {
  readonly id: number;
  readonly #write: (frame: Frame) => Promise<void>;
  readonly #closing = new AbortController();
  /** Bytes that this end may still send. */
  #credit = WINDOW_BYTES;
  /** Bytes that the other end may still send. */
  #room = WINDOW_BYTES;
  #credited = Promise.withResolvers<void>();

  /** `write` resolves once the stream has accepted a frame. It must not reject. */
  constructor(id: number, write: (frame: Frame) => Promise<void>) {
    super(Infinity);
    this.id = id;
    this.#write = write;
  }

  /** Aborts once the call is closed. */
  get signal(): AbortSignal {
    return this.#closing.signal;
  }

  /** Takes a frame from the other end. Throws if that end has ignored the window. */
  accept(frame: Frame): void {
    if (frame.kind === "credit") {
      this.#credit += new DataView(frame.payload.buffer).getUint32(0);
      return this.#wakeSenders();
    }
    if (this.#room <= 0) throw new Error("a call has exceeded its window");
    this.#room -= costOf(frame.payload);
    this.add(frame);
  }

  /** Yields the other end's frames, up to and including `end`. Throws the error with which the call was closed. */
  async *frames(): AsyncGenerator<Frame> {
    let consumed = 0;
    for await (const frame of this) {
      yield frame;
      if (frame.kind === "end") return;
      consumed += costOf(frame.payload);
      if (consumed < WINDOW_BYTES / 2) continue;
      this.#grant(consumed);
      consumed = 0;
    }
  }

  /** Lets the other end send more at once, for a transfer of bulk data. */
  widen(): void {
    this.#grant(WIDE_WINDOW_BYTES - WINDOW_BYTES);
  }

  /** Sends bytes in as many frames as they need, each once there is credit. Drops them if the call is closed. */
  async send(kind: Frame["kind"], bytes: Uint8Array): Promise<void> {
    for (let at = 0; at < bytes.length; at += MAX_DATA_BYTES) {
      while (this.#credit <= 0 && !this.isClosed) await this.#credited.promise;
      if (this.isClosed) return;
      const payload = bytes.subarray(at, at + MAX_DATA_BYTES);
      this.#credit -= costOf(payload);
      await this.#write({ kind, callId: this.id, payload });
    }
  }

  override close(error?: unknown): void {
    super.close(error);
    this.#closing.abort(error ?? null);
    this.#wakeSenders();
  }

  #grant(bytes: number): void {
    if (this.isClosed) return;
    this.#room += bytes;
    const payload = new Uint8Array(4);
    new DataView(payload.buffer).setUint32(0, bytes);
    void this.#write({ kind: "credit", callId: this.id, payload });
  }

  #wakeSenders(): void {
    this.#credited.resolve();
    this.#credited = Promise.withResolvers();
  }
}

export function encodeJson(value: unknown): Uint8Array {
  return new TextEncoder().encode(JSON.stringify(value));
}

export function decodeJson({ payload }: Pick<Frame, "payload">): unknown {
  return JSON.parse(new TextDecoder().decode(payload));
}

function costOf(payload: Uint8Array): number {
  return payload.length + FRAME_COST_BYTES;
}
