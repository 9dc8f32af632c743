import type { RuntimeProcesses } from "../../../runtime/container/runtime_processes.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { Containers } from "./containers.ts";
import type { Host } from "./os/host.ts";
import { record } from "./timeline.ts";

/** Time after which a call to a containerd that hangs fails, and the interval at which it is tried; milliseconds. */
const [TIMEOUT_MS, POLL_MS] = [30_000, 500];
/** The calls that need containerd. The first ones also write to its disk. */
const WRITES = ["create", "restart", "retire", "remove", "setLabels"];
const CALLS = [...WRITES, "end", "get", "list", "health"];

/** The daemon through which an agent reaches its {@linkcode Containers}, with its faults. */
export class Containerd implements RuntimeProcesses {
  /** Whether it answers no call and sends no event, and what ends that. */
  hangs: "until its restart" | "for good" | undefined;
  /** Time that each call takes, milliseconds. */
  delayMs = 0;
  restarts = 0;
  readonly engine: ContainerEngine;
  readonly #host: Host;
  readonly #containers: Containers;

  constructor(host: Host, containers: Containers) {
    this.#host = host;
    this.#containers = containers;
    this.engine = new Proxy(containers, {
      get: (_, name: string) => {
        const value = Reflect.get(containers, name);
        if (name === "watch") return (signal: AbortSignal) => this.#watch(signal);
        if (!CALLS.includes(name)) return typeof value === "function" ? value.bind(containers) : value;
        return (...args: unknown[]) => this.#admit(name).then(() => value.apply(containers, args));
      },
    });
  }

  ping(): Promise<unknown> {
    return this.engine.health();
  }

  isBusy(): Promise<boolean> {
    return Promise.resolve(this.hangs === undefined);
  }

  restart(): void {
    record(this.#host.name, "* containerd is restarted");
    this.restarts++;
    if (this.hangs === "until its restart") this.hangs = undefined;
  }

  async hasEnded(id: string): Promise<boolean> {
    return (await this.#containers.get(id)).status !== "running";
  }

  kill(id: string): Promise<void> {
    return Promise.resolve(this.#containers.killTask(id));
  }

  async #admit(call: string): Promise<void> {
    if (this.delayMs > 0) await sleep(this.delayMs);
    for (let waitedMs = 0; this.hangs; waitedMs += POLL_MS) {
      if (waitedMs >= TIMEOUT_MS) {
        throw cannot(call, "timeout", "containerd does not answer");
      }
      await sleep(POLL_MS);
    }
    if (WRITES.includes(call)) this.#host.disk.require("/var/lib/containerd", { isChange: true });
  }

  async *#watch(signal: AbortSignal) {
    for await (const event of this.#containers.watch(signal)) {
      while (this.hangs) await sleep(POLL_MS, signal);
      yield event;
    }
  }
}
