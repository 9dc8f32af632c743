import type { ContainerdClient } from "../containerd/client.ts";
import { helperEnvironment, killChild } from "../lib/command.ts";
import { type Loop, repeat } from "../lib/repeat.ts";

/**
 * Interval between the agent's heartbeats to the helper processes that resume paused containers if the agent
 * dies, in milliseconds.
 */
const HEARTBEAT_MS = 1_000;
/** Time without a heartbeat from the agent after which a paused container is resumed, in seconds. */
const SILENCE_SECONDS = 10;

/**
 * Shell script that resumes a paused task when stdin closes or stays silent. The arguments are containerd's
 * socket, the namespace and the container's id.
 */
const CLEANUP_SCRIPT = /* sh */ `trap '' HUP INT TERM
while [ -n "$(timeout -s KILL ${SILENCE_SECONDS} head -c 1)" ]; do :; done
exec ctr --address "$1" --namespace "$2" tasks resume "$3"`;

/**
 * Ensures that containers do not stay paused if the agent is killed or hangs. Each paused container has a
 * cleanup process, which reads the agent's heartbeats from a pipe and resumes the container when they stop.
 * The process needs containerd's `ctr`; without `ctr`, only an agent can resume the container.
 */
export class PauseCleanupProcesses implements AsyncDisposable {
  readonly #client: Pick<ContainerdClient, "socket" | "namespace">;
  readonly #cleanupProcesses = new Map<string, { process: Deno.ChildProcess; heartbeats: AsyncDisposable }>();

  constructor(client: Pick<ContainerdClient, "socket" | "namespace">) {
    this.#client = client;
  }

  /**
   * Starts a helper process for a container that is about to be paused. The helper resumes the container if
   * the agent dies.
   */
  add(id: string): void {
    if (this.#cleanupProcesses.has(id)) return;
    const command = new Deno.Command("/bin/sh", {
      args: ["-c", CLEANUP_SCRIPT, "hypercore-pause-guard", this.#client.socket, this.#client.namespace, id],
      env: helperEnvironment(),
      clearEnv: true,
      stdin: "piped",
      stdout: "null",
      stderr: "null",
    });
    const process = command.spawn();
    this.#cleanupProcesses.set(id, { process, heartbeats: sendHeartbeats(process.stdin) });
  }

  /** Kills the cleanup process of a container that is no longer paused, if there is one. */
  async remove(id: string): Promise<void> {
    const cleanupProcess = this.#cleanupProcesses.get(id);
    if (cleanupProcess === undefined) return;
    this.#cleanupProcesses.delete(id);
    killChild(cleanupProcess.process);
    await cleanupProcess.heartbeats[Symbol.asyncDispose]();
    await cleanupProcess.process.status;
  }

  /**
   * Closes the pipes, so that the cleanup processes resume their containers. Does not wait for them, because
   * containerd may hang.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    for (const { process, heartbeats } of this.#cleanupProcesses.values()) {
      process.unref();
      await heartbeats[Symbol.asyncDispose]();
    }
    this.#cleanupProcesses.clear();
  }
}

/**
 * Periodically writes a byte to the pipe of a cleanup process, to show that the agent is still running.
 * Disposing the result closes the pipe.
 */
function sendHeartbeats(pipe: WritableStream<Uint8Array>): AsyncDisposable {
  const writer = pipe.getWriter();
  const beat = new TextEncoder().encode(".");
  // Stop when a write fails: the pipe breaks when the cleanup process has exited.
  const stop = () => beats[Symbol.dispose]();
  const beats: Loop = repeat(() => writer.write(beat), { everyMs: HEARTBEAT_MS, onError: stop });
  return { [Symbol.asyncDispose]: () => writer.close().then(stop, stop) };
}
