import type {
  ContainerEvent,
  ContainerInfo,
  ContainerSpec,
  CreateOptions,
  RestartOptions,
} from "../../../runtime/engine.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { MemoryEngine, withoutShell } from "../../../runtime/testing/memory_engine.ts";
import type { Host } from "./os/host.ts";
import { between } from "./os/random.ts";
import { Process } from "./os/scheduler.ts";

/** Shortest and longest start of a container, milliseconds. */
const START_MS = [100, 1_000] as const;
const EXIT_FAILED = 1;
const EXIT_KILLED = 137;
const EXIT_TERMINATED = 143;

/** What a container runs. `terminated` stands for SIGTERM: its listeners are the last thing that the process does. */
type Program = (terminated: AbortSignal) => Promise<void>;

/** Stands in for containerd on a machine. Each running container is a simulated process, which outlives the agent. */
export class Containers extends MemoryEngine {
  override onExec = withoutShell();
  /** Whether starts fail in a way that no probe finds, and how many have failed. */
  failsStarts = false;
  failedStarts = 0;
  /** Number of starts that have succeeded. */
  starts = 0;
  /** Time that the creation of a container takes in addition, as if its image were being unpacked; milliseconds. */
  createDelayMs = 0;
  readonly #host: Host;
  readonly #program: Program;
  readonly #tasks = new Map<string, { process: Process; terminated: AbortController }>();
  /** The name of each container's image, without its tag. */
  readonly #imageNames = new Map<string, string>();

  /** Containers whose image begins with `web` do nothing. All others run `program`, and fail when it returns. */
  constructor(host: Host, program: Program) {
    super();
    this.#host = host;
    this.#program = program;
  }

  override async create(spec: ContainerSpec, options?: CreateOptions): Promise<ContainerInfo> {
    await sleep(this.createDelayMs + between(...START_MS));
    this.#checkStart(spec.id);
    return this.#launch(await super.create(spec, options));
  }

  override async restart(id: string, options?: RestartOptions): Promise<ContainerInfo> {
    await sleep(between(...START_MS));
    this.#checkStart(id);
    return this.#launch(await super.restart(id, options));
  }

  override async *watch(signal: AbortSignal): AsyncIterable<ContainerEvent> {
    const agent = Process.current;
    for await (const event of super.watch(signal)) yield await agent.receive(Promise.resolve(event));
  }

  override exit(id: string, exitCode: number): void {
    const task = this.#tasks.get(id);
    if (exitCode === EXIT_TERMINATED) task?.process.run(() => task.terminated.abort());
    task?.process.kill();
    this.#tasks.delete(id);
    super.exit(id, exitCode);
  }

  override async remove(...[id, options]: Parameters<MemoryEngine["remove"]>): Promise<void> {
    await super.remove(id, options);
    this.#imageNames.delete(id);
  }

  /** Reports whether a container of an image exists, with any tag. */
  has(image: string): boolean {
    return this.#imageNames.values().some((name) => name === image);
  }

  /** Reports whether a container of an image runs, with any tag. */
  runs(image: string): boolean {
    return this.#tasks.keys().some((id) => this.#imageNames.get(id) === image);
  }

  /** Kills a container, if it runs. */
  killTask(id: string): void {
    if (this.#tasks.has(id)) this.exit(id, EXIT_KILLED);
  }

  override fence(id: string): void {
    if (this.#tasks.has(id)) super.fence(id);
  }

  /** Leaves the containers without their tasks, as a reboot does. */
  losePower(): void {
    for (const id of this.#tasks.keys()) this.loseTask(id);
  }

  #checkStart(id: string): void {
    if (!this.failsStarts) return;
    this.failedStarts++;
    throw cannot(`start container "${id}"`, "failed", "the kernel lacks one of its sysctls");
  }

  #launch(info: ContainerInfo): ContainerInfo {
    this.starts++;
    const task = this.#host.spawn();
    const terminated = new AbortController();
    this.#tasks.set(info.id, { process: task, terminated });
    this.#imageNames.set(info.id, info.image.split(":")[0]);
    if (info.image.startsWith("web")) return info;
    task.after(
      0,
      () => task.receive(this.#program(terminated.signal)).then(() => this.exit(info.id, EXIT_FAILED)),
    );
    return info;
  }
}
