import type { ContainerdClient } from "../containerd/client.ts";
import { helperEnvironment, killChild } from "../lib/command.ts";

/** Waits for the end of its input, and resumes a task. Its arguments are containerd's socket, the namespace and the container's id. */
const GUARD = /* sh */ `trap '' HUP INT TERM
read -r _
exec ctr --address "$1" --namespace "$2" tasks resume "$3"`;

/**
 * Keeps a killed agent from leaving containers paused. Each paused container has a process that reads from a pipe of the agent, and
 * resumes the container when the kernel closes that pipe. Without containerd's `ctr`, only the next agent resumes it.
 */
export class PauseGuards implements AsyncDisposable {
  readonly #client: Pick<ContainerdClient, "socket" | "namespace">;
  readonly #guards = new Map<string, Deno.ChildProcess>();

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
    this.#guards.set(id, command.spawn());
  }

  /** Ends the guard of a container that is no longer paused, if it has one. */
  async remove(id: string): Promise<void> {
    const guard = this.#guards.get(id);
    if (guard === undefined) return;
    this.#guards.delete(id);
    killChild(guard);
    await guard.stdin.close();
    await guard.status;
  }

  /** Lets the guards resume their containers. Does not wait for that, because containerd may hang. */
  async [Symbol.asyncDispose](): Promise<void> {
    for (const guard of this.#guards.values()) {
      guard.unref();
      await guard.stdin.close();
    }
    this.#guards.clear();
  }
}
