import { AbortScope, sleep, untilAborted } from "../lib/async.ts";
import { cannot } from "../lib/errors.ts";
import { writeAll } from "../lib/streams.ts";
import type { Daemon, DaemonOption } from "./daemon.ts";

/** Timeout of a QMP command, in milliseconds. */
const TIMEOUT_MS = 60_000;
const POLL_MS = 5;

/** Daemon options that open the QMP socket to which {@linkcode Monitor} connects. */
export const MONITOR_OPTIONS: readonly DaemonOption[] = [
  ["chardev", "socket,id=qmp,path=qmp,server=on,wait=off"],
  ["monitor", "chardev=qmp"],
];

/** QEMU's event for a job that has reached a new status. `atMs` is the daemon's Unix time. */
export interface JobEvent {
  id: string;
  status: string;
  atMs: number;
}

/**
 * A session of the QEMU Machine Protocol (QMP). A daemon accepts one session at a time. A session is unusable
 * after a timeout.
 */
export class Monitor implements Disposable {
  /** The job events that this session has received so far. */
  readonly jobEvents: JobEvent[] = [];
  readonly #connection: Deno.Conn;
  readonly #signal: AbortSignal;
  #unread = "";

  private constructor(connection: Deno.Conn, signal: AbortSignal) {
    this.#connection = connection;
    this.#signal = signal;
  }

  /** Opens a QMP connection to a QEMU daemon. Its commands reject when `signal` aborts. */
  static async open(daemon: Daemon, signal: AbortSignal): Promise<Monitor> {
    const monitor = new Monitor(await daemon.connect("qmp"), signal);
    try {
      await monitor.execute("qmp_capabilities");
      return monitor;
    } catch (error) {
      monitor[Symbol.dispose]();
      throw error;
    }
  }

  /** Runs a command and returns its result. Calls must not overlap. Throws `failed` with QEMU's reason. */
  async execute<T = unknown>(command: string, args: object = {}): Promise<T> {
    using scope = new AbortScope([this.#signal], { timeoutMs: TIMEOUT_MS });
    const id = crypto.randomUUID();
    await writeAll(
      this.#connection,
      new TextEncoder().encode(JSON.stringify({ execute: command, arguments: args, id })),
    );
    for (;;) {
      const message = await this.#receive(scope.signal);
      if (message.id !== id) continue; // skip QEMU's greeting and events, which are not the response to this command
      if (message.error === undefined) return message.return;
      throw cannot(`run "${command}"`, "failed", message.error.desc);
    }
  }

  /**
   * Resolves when the job `id` concludes, or after `timeoutMs`. This must be the last call of the session.
   */
  async awaitJob(id: string, timeoutMs: number): Promise<void> {
    using scope = new AbortScope([this.#signal], { timeoutMs });
    try {
      while (!this.jobEvents.some((event) => event.id === id && event.status === "concluded")) {
        await this.#receive(scope.signal);
      }
    } catch (error) {
      if (this.#signal.aborted || !scope.signal.aborted) throw error;
    }
  }

  [Symbol.dispose](): void {
    this.#connection.close();
  }

  async #receive(signal: AbortSignal) {
    const message = JSON.parse(await untilAborted(this.#line(), signal));
    if (message.event === "JOB_STATUS_CHANGE") {
      const { seconds, microseconds } = message.timestamp;
      this.jobEvents.push({ ...message.data, atMs: 1_000 * seconds + microseconds / 1_000 });
    }
    return message;
  }

  async #line(): Promise<string> {
    const buffer = new Uint8Array(4_096);
    while (!this.#unread.includes("\n")) {
      const length = await this.#connection.read(buffer);
      if (length === null) throw cannot("reach a volume's storage daemon", "unavailable", "it has exited");
      this.#unread += new TextDecoder().decode(buffer.subarray(0, length));
    }
    const [line] = this.#unread.split("\n", 1);
    this.#unread = this.#unread.slice(line.length + 1);
    return line;
  }
}

/** Deletes the NBD exports whose ids match, with their connections, and waits until they are gone. */
export async function deleteExports(monitor: Monitor, matches: (id: string) => boolean): Promise<void> {
  for (;;) {
    const all = await monitor.execute<{ id: string; type: string; "shutting-down": boolean }[]>(
      "query-block-exports",
    );
    const left = all.find(({ id, type }) => type === "nbd" && matches(id));
    if (left === undefined) return;
    if (left["shutting-down"]) await sleep(POLL_MS);
    else await monitor.execute("block-export-del", { id: left.id, mode: "hard" });
  }
}

interface NodeInfo {
  "node-name": string;
  /** The dirty bitmaps of this QEMU block node. `count` is the total size of the dirty blocks, in bytes. */
  "dirty-bitmaps"?: { name: string; count: number }[];
  image: { "virtual-size": number };
}

/** Returns the size and the dirty bitmaps of a block node, which must exist. */
export async function describeNode(monitor: Monitor, name: string): Promise<NodeInfo> {
  const nodes = await monitor.execute<NodeInfo[]>("query-named-block-nodes", { flat: true });
  return nodes.find((node) => node["node-name"] === name)!;
}
