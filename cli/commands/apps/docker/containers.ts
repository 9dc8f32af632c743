import { inStages } from "../../../../agent/scheduling/apps/core/releases.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { allDone } from "../../../../runtime/lib/async.ts";
import type { Io } from "../../../io.ts";
import type { DockerContainer, DockerEngine } from "./engine.ts";
import { serviceOf } from "./project.ts";

/** Time between two looks at a health check, milliseconds, and their maximum number before dependents start anyway. */
const [HEALTH_POLL_MS, MAX_HEALTH_POLLS] = [500, 240];

/** Stops the containers of Docker's project, and starts them again if the move fails. */
export class ProjectContainers {
  readonly #engine: DockerEngine;
  readonly #services: readonly Service[];
  readonly #io: Pick<Io, "sleep">;
  /** The containers as they were before {@linkcode stop}. */
  #before: readonly DockerContainer[] = [];

  constructor(
    engine: DockerEngine,
    { services, io }: { services: readonly Service[]; io: Pick<Io, "sleep"> },
  ) {
    this.#engine = engine;
    this.#services = services;
    this.#io = io;
  }

  /** Those that ran before {@linkcode stop}. */
  get stopped(): DockerContainer[] {
    return this.#before.filter(({ State }) => State.Running);
  }

  /** Stops containers with their own signals and grace, each before its dependencies, so that they stay stopped after a reboot. */
  async stop(containers: readonly DockerContainer[], signal: AbortSignal): Promise<void> {
    this.#before = containers;
    await this.#setPolicies(policyAfterMove);
    for (const stage of this.#stages().toReversed()) {
      signal.throwIfAborted();
      await this.#engine.change(["stop", ...stage.map(({ Id }) => Id)]);
    }
  }

  /** Reverses {@linkcode stop} as far as it can. Returns the reasons of the steps that failed. */
  async restore(): Promise<string[]> {
    const problems: string[] = [], note = (error: Error) => void problems.push(error.message);
    await this.#setPolicies(policyOf).catch(note);
    for (const stage of this.#stages()) {
      await this.#start(stage).catch(note);
      await this.#awaitHealth(stage).catch(note);
    }
    const paused = this.stopped.filter(({ State }) => State.Paused).map(({ Id }) => Id);
    const awake = (await this.#engine.inspect("container", paused).catch(note) ?? []).filter(({ State }) =>
      !State.Paused
    );
    if (awake.length > 0) await this.#engine.change(["pause", ...awake.map(({ Id }) => Id)]).catch(note);
    return problems;
  }

  async #start(stage: readonly DockerContainer[]): Promise<void> {
    const now = await this.#engine.inspect("container", stage.map(({ Id }) => Id));
    const ids = stage.map(({ Id }) => Id).filter((id) =>
      !now.some(({ Id, State }) => Id === id && State.Running)
    );
    if (ids.length > 0) await this.#engine.change(["start", ...ids]);
  }

  /** Waits for the first result of the health checks that other services depend on. */
  async #awaitHealth(stage: readonly DockerContainer[]): Promise<void> {
    const awaited = this.#services.flatMap(({ dependsOn }) => dependsOn).filter(({ condition }) =>
      condition === "healthy"
    );
    const ids = stage.filter((each) => awaited.some(({ service }) => service === serviceOf(each))).map((
      { Id },
    ) => Id);
    for (let polls = 0; polls < MAX_HEALTH_POLLS; polls++) {
      const now = await this.#engine.inspect("container", ids);
      if (!now.some(({ State }) => State.Running && State.Health?.Status === "starting")) return;
      await this.#io.sleep(HEALTH_POLL_MS, new AbortController().signal);
    }
  }

  async #setPolicies(policy: (container: DockerContainer) => string): Promise<void> {
    const changed = this.#before.filter((each) => policyAfterMove(each) !== policyOf(each));
    await allDone(Array.from(
      Map.groupBy(changed, policy),
      ([name, all]) => this.#engine.change(["update", `--restart=${name}`, ...all.map(({ Id }) => Id)]),
    ));
  }

  /** Groups the containers that ran, dependencies first. Those that no service replaces, such as Traefik, come last. */
  #stages(): DockerContainer[][] {
    const stages = inStages(this.#services)
      .map((stage) => this.stopped.filter((each) => stage.some(({ name }) => name === serviceOf(each))));
    const others = this.stopped.filter((each) => !stages.flat().includes(each));
    return [...stages, others].filter((stage) => stage.length > 0);
  }
}

/** Returns a container's restart policy as `docker update` takes it. */
function policyOf({ HostConfig: { RestartPolicy: { Name, MaximumRetryCount } } }: DockerContainer): string {
  return (Name || "no") + (MaximumRetryCount > 0 ? `:${MaximumRetryCount}` : "");
}

/**
 * Returns the policy with which a container stays stopped when dockerd starts. Only `unless-stopped` heeds a `docker stop` then, and
 * only one that found the container running.
 */
export function policyAfterMove(container: DockerContainer): string {
  const policy = policyOf(container);
  return policy === "unless-stopped" || (policy === "always" && container.State.Running)
    ? "unless-stopped"
    : "no";
}
