import type { ContainerdClient } from "../containerd/client.ts";
import { helperEnvironment, killChild } from "../lib/command.ts";

/** Interval at which the agent shows the guards that it runs, milliseconds. */
const HEARTBEAT_MS = 1_000;
/** Time without a heartbeat after which a container is resumed, seconds. */
const SILENCE_SECONDS = 10;

/** Resumes a task when its input ends or is silent. Its arguments are containerd's socket, the namespace and the container's id. */
const GUARD = /* sh */ `trap '' HUP INT TERM
while [ -n "$(timeout -s KILL ${SILENCE_SECONDS} head -c 1)" ]; do :; done
exec ctr --address "$1" --namespace "$2" tasks resume "$3"`;

/**
 * Keeps an agent that is killed or hangs from leaving containers paused. Each paused container has a process that reads the agent's
 * heartbeats from a pipe, and resumes the container when they end. Without containerd's `ctr`, only an agent resumes it.
 */
export class PauseGuards implements AsyncDisposable {
  readonly #client: Pick<ContainerdClient, "socket" | "namespace">;
  readonly #guards = new Map<string, { process: Deno.ChildProcess; heartbeats: AsyncDisposable }>();

  constructor(client: Pick<ContainerdClient, "socket" | "namespace">) {
    this.#client = client;
  }

  /** Guards a container that is about to be paused. */
  add(id: string): void {
    if (this.#guards.has(id)) return;
    const command = new Deno.Command("/bin/sh", {
      args: ["-c", GUARD, "hypercore-pause-guard", this.#client.socket, this.#client.namespace, id],
      env: helperEnvironment(),
      clearEnv: true,
      stdin: "piped",
      stdout: "null",
      stderr: "null",
    });
    const process = command.spawn();
    this.#guards.set(id, { process, heartbeats: sendHeartbeats(process.stdin) });
  }

  /** Ends the guard of a container that is no longer paused, if it has one. */
  async remove(id: string): Promise<void> {
    const guard = this.#guards.get(id);
    if (guard === undefined) return;
    this.#guards.delete(id);
    killChild(guard.process);
    await guard.heartbeats[Symbol.asyncDispose]();
    await guard.process.status;
  }

  /** Lets the guards resume their containers. Does not wait for that, because containerd may hang. */
  async [Symbol.asyncDispose](): Promise<void> {
    for (const { process, heartbeats } of this.#guards.values()) {
      process.unref();
      await heartbeats[Symbol.asyncDispose]();
    }
    this.#guards.clear();
  }
}

/** Writes to a guard's pipe until the disposal, which closes it. */
function sendHeartbeats(pipe: WritableStream<Uint8Array>): AsyncDisposable {
  const writer = pipe.getWriter();
  const beat = new TextEncoder().encode(".");
  // The pipe breaks when the guard has ended.
  const stop = () => clearInterval(timer);
  const timer = setInterval(() => writer.write(beat).catch(stop), HEARTBEAT_MS);
  return { [Symbol.asyncDispose]: () => writer.close().then(stop, stop) };
}
