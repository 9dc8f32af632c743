import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { findApplication } from "../../../client/names.ts";
import { readApplication } from "../../../compose/mod.ts";
import { CommandError } from "../../../exit.ts";
import type { Interrupt } from "../../../interrupt.ts";
import { printable } from "../../../output/mod.ts";
import { composeInput } from "../../project.ts";
import type { Deployment } from "../deployment.ts";
import { takeFirstBackup } from "../first_backup.ts";
import { hasOnlyBackups } from "../node_folders/binds.ts";
import { protectionOf } from "../protection.ts";
import { ProjectContainers } from "./containers.ts";
import type { DockerEngine } from "./engine.ts";
import { takeImage } from "./images.ts";
import { moveProblem } from "./choices.ts";
import type { MovePlan } from "./plan.ts";
import { knownFolders } from "../node_folders/known_folders.ts";
import { presentVolumes, refuseIfPresent } from "./present.ts";
import { nameOf, projectsOf } from "./project.ts";

/** The steps of `deploy --from-docker`; see `DeployTask`. They only read Docker's volumes and images. */
export class DockerMove {
  readonly #plan: MovePlan;
  readonly #deployment: Deployment & { engine: DockerEngine };
  readonly #containers: ProjectContainers;
  readonly #newImages: string[] = [];
  /** Whether all volumes are copied. No other move can have got that far, so the application is ours from then on. */
  #isFilled = false;
  readonly #listeners = new DisposableStack();

  constructor(plan: MovePlan, deployment: Deployment & { engine: DockerEngine }) {
    this.#plan = plan;
    this.#deployment = deployment;
    this.#containers = new ProjectContainers(deployment.engine, {
      services: plan.application.services,
      io: deployment.io,
    });
  }

  /** `digests` are those of the `TakeOver`. */
  async takeImages(digests: Record<string, string>, interrupt: Interrupt): Promise<void> {
    const { api, action, io } = this.#deployment;
    const { images } = await api.client(ImageService).listImages({}, { signal: interrupt.signal })
      .catch(api.failure(action, interrupt));
    for (const image of this.#plan.images) {
      const name = await takeImage(image, { digests, api, interrupt, io });
      if (!images.some((each) => each.name === name)) this.#newImages.push(name);
    }
  }

  async stop(interrupt: Interrupt): Promise<void> {
    const { engine, action, io } = this.#deployment;
    try {
      const containers = await this.#unchangedContainers();
      interrupt.signal.throwIfAborted();
      // A lost terminal must not end the command while nothing serves.
      this.#listeners.defer(io.onSignal("SIGHUP", () => {}));
      if (containers.some(({ State }) => State.Running)) {
        await this.#say(`stopping Docker's project ${this.#plan.project.name}`);
      }
      await this.#containers.stop(containers, interrupt.signal);
      const now = await engine.inspect("container", containers.map(({ Id }) => Id));
      const revived = now.find(({ State }) => State.Running);
      if (revived !== undefined) {
        throw new CommandError(`something has started ${nameOf(revived)} again; disable that`);
      }
      await this.#readFilesAgain();
    } catch (error) {
      const { message } = error as Error;
      throw interrupt.error(
        action,
        () => new CommandError(message.startsWith(action) ? message : `${action}: ${message}`),
      );
    }
  }

  fill(): Promise<void> {
    this.#isFilled = true;
    return Promise.resolve();
  }

  /** Takes the first backup if that is all that protects the data. */
  async finish(): Promise<void> {
    await this.#end();
    const deployment = this.#deployment,
      wanted = await protectionOf(deployment.project.application, deployment);
    const volumes = this.#plan.copies.flatMap(({ service, volume }) =>
      hasOnlyBackups(service, wanted) ? volume : []
    );
    if (volumes.length > 0) await takeFirstBackup(volumes, deployment);
  }

  async #end(): Promise<void> {
    this.#listeners.dispose();
    await this.#say(
      `warning: Docker's project ${this.#plan.project.name} stays stopped, and its volumes are no longer written; ` +
        "change the backup jobs that read them, and disable whatever starts it with docker compose",
    );
  }

  /** Removes the application, starts Docker's containers again, and then deletes the copies. Reports what it cannot do. */
  async undo(): Promise<void> {
    const { api, io } = this.#deployment, { name } = this.#plan.application;
    // A further ctrl-c must not end the command before Docker serves again.
    for (const signal of ["SIGINT", "SIGTERM"] as const) this.#listeners.defer(io.onSignal(signal, () => {}));
    const warn = (error: Error) => this.#say(`warning: ${error.message}`);
    const isRemoved = !this.#isFilled || await this.#removeApplication().catch(async (error) => {
      await this.#say(
        `warning: ${error.message}; run "hypercore down ${name} --volumes" as soon as you can, which deletes the copies of Docker's volumes here`,
      );
    });
    if (isRemoved === false) {
      await this.#say(`warning: "${name}" serves already and may have new data, so it stays here`);
      return await this.#end();
    }
    const problems = await this.#containers.restore(), names = this.#containers.stopped.map(nameOf).sort();
    for (const problem of problems) {
      await this.#say(`warning: Cannot bring Docker's project back: ${problem}`);
    }
    if (problems.length === 0 && names.length > 0) await this.#say(`Docker runs ${names.join(", ")} again`);
    this.#listeners.dispose();
    if (isRemoved === undefined) return;
    for (const name of await this.#newVolumes().catch(warn) ?? []) {
      await api.client(VolumeService).remove({ name }, { timeoutMs: 0 })
        .catch(api.failure(`Cannot remove volume "${name}"`)).catch(warn);
    }
    for (const imageRef of this.#newImages) {
      await api.client(ImageService).removeImage({ imageRef })
        .catch(api.failure(`Cannot remove image "${imageRef}"`)).catch(warn);
    }
  }

  /** Returns the project's containers as they are now. Throws if the plan no longer holds, since the question and the images take time. */
  async #unchangedContainers() {
    const { engine } = this.#deployment, { application, project: planned, copies } = this.#plan;
    // The volumes to which this deployment has begun to copy folders are incomplete, and do not count.
    const known = await knownFolders(this.#deployment.project, this.#deployment);
    await refuseIfPresent({ ...this.#deployment, known });
    const docker = await engine.state();
    const project = projectsOf(docker).find(({ name }) => name === planned.name) ??
      { ...planned, containers: [] };
    const idsOf = ({ containers }: typeof project) => containers.map(({ Id }) => Id).sort().join();
    const problem = idsOf(project) === idsOf(planned)
      ? moveProblem({ application, project, docker }, copies)
      : "its containers have changed meanwhile; try again";
    if (problem !== undefined) throw new CommandError(printable(problem, Infinity));
    return project.containers;
  }

  /** Replaces the contents of the project's small files, which were read while Docker's containers could still write them. */
  async #readFilesAgain(): Promise<void> {
    const { project: { application }, options, io } = this.#deployment;
    if (application.contents.length === 0) return;
    const fresh = (await readApplication(composeInput(options, io))).application;
    for (const { name, template } of application.services) {
      const now = fresh.services.find((each) => each.name === name)?.template;
      // Those that were sent in place of a path of the node are only read.
      const sent = template!.files.filter(({ target }) =>
        now?.mounts.some((each) => each.type === "bind" && each.target === target)
      );
      const files = [...now?.files ?? [], ...sent];
      if (files.map(({ target }) => target).join() !== template!.files.map(({ target }) => target).join()) {
        throw new CommandError(`the files that ${name} mounts have changed meanwhile; try again`);
      }
      template!.files = files;
    }
    const records = application.services.flatMap(({ template }) => template!.files).map(({ record }) =>
      record
    );
    const all = new Map(
      [...application.contents, ...fresh.contents].map((content) => [content.digest, content]),
    );
    application.contents = [...all.values()].filter(({ digest }) =>
      records.some((each) => each.endsWith(`/${digest}`))
    );
  }

  /** Returns false, and removes nothing, if the application has begun to serve. */
  async #removeApplication(): Promise<boolean> {
    const { api } = this.#deployment, { name: application } = this.#plan.application;
    const action = `Cannot remove "${application}"`, state = await findApplication(api, application);
    if (state === undefined) return true;
    if (state.revision > 0n) return false;
    const events = await Array.fromAsync(api.client(AppService).remove({ application }, { timeoutMs: 0 }))
      .catch(api.failure(action));
    const { event } = events.at(-1)!;
    if (event.case === "outcome" && event.value.problem !== "") {
      throw new CommandError(`${action}: ${event.value.problem}`);
    }
    return true;
  }

  /** Returns the volumes that were copied, and those that the project's folders and the rollout have added. */
  async #newVolumes(): Promise<string[]> {
    const { api } = this.#deployment, { application } = this.#plan;
    // The agent deletes incomplete copies.
    if (!this.#isFilled) return [];
    const present = await presentVolumes(application, api).catch(api.failure("Cannot list the volumes"));
    const external = application.services.flatMap(({ externalVolumes }) => externalVolumes);
    return present.map(({ name }) => name)
      .filter((name) => this.#plan.copies.some(({ volume }) => volume === name) || !external.includes(name));
  }

  /** Prints a line. The move goes on without its terminal. */
  #say(text: string): Promise<void> {
    return this.#deployment.io.err(`${printable(text, Infinity)}\n`).catch(() => {});
  }
}
