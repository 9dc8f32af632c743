import type {
  ContainerInfo,
  ContainerMount,
  ContainerSpec,
  CreateOptions,
  StandbyOptions,
} from "../engine.ts";
import { reasonOf } from "../lib/errors.ts";
import type { EngineContext } from "./context.ts";
import { Creation } from "./create.ts";

/**
 * Standbys of an engine: creations that wait before their last steps. They are known only in memory. containerd's record of a
 * standby has the phase `creating` and none of the caller's labels, so the next agent can only remove it. The caller must
 * serialize the calls for each id.
 */
export class Standbys {
  readonly #context: EngineContext;
  readonly #waiting = new Map<string, Creation>();

  constructor(context: EngineContext) {
    this.#context = context;
  }

  get ids(): string[] {
    return [...this.#waiting.keys()];
  }

  /** Creates a standby, which replaces an earlier one with the same id. */
  async create(spec: ContainerSpec, options: StandbyOptions & { signal: AbortSignal }): Promise<void> {
    await this.remove(spec.id);
    const creation = new Creation(this.#context, { ...spec, labels: {} }, options);
    await creation.standBy(options);
    this.#waiting.set(spec.id, creation);
  }

  /** Starts a container from its standby. If there is none or it no longer fits, creates the container first. */
  async start(spec: ContainerSpec, given: CreateOptions & { signal: AbortSignal }): Promise<ContainerInfo> {
    const { id } = spec;
    const { log } = this.#context;
    const standby = this.#take(id);
    if (standby === undefined) return await new Creation(this.#context, spec, given).run();
    // `mountDeclared` allocates volumes, so it must not be called again after the standby has failed.
    let declared: Promise<readonly ContainerMount[]> | undefined;
    const mountDeclared = given.mountDeclared &&
      ((targets: readonly string[]) => declared ??= given.mountDeclared!(targets));
    const options = { ...given, mountDeclared };
    try {
      await standby.resume(spec, options);
    } catch (error) {
      options.signal.throwIfAborted();
      log.info("cannot use a standby, creating another container", { id, reason: reasonOf(error) });
      return await new Creation(this.#context, spec, options).run();
    }
    const started = await standby.run();
    log.info("container started from its standby", { id });
    return started;
  }

  /** Removes a standby, if there is one. Leaves what it cannot remove to garbage collection. */
  async remove(id: string): Promise<void> {
    await this.#take(id)?.rollBack();
  }

  #take(id: string): Creation | undefined {
    const standby = this.#waiting.get(id);
    this.#waiting.delete(id);
    return standby;
  }
}
