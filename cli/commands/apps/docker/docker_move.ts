import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import { CommandError } from "../../../exit.ts";
import type { Interrupt } from "../../../interrupt.ts";
import { printable } from "../../../output/mod.ts";
import { readProject } from "../read_project.ts";
import type { Deployment } from "../deployment.ts";
import { takeFirstBackup } from "../first_backup.ts";
import { hasOnlyBackups } from "../node_folders/binds.ts";
import { protectionOf } from "../protection.ts";
import { stopProject } from "./containers.ts";
import type { DockerContainer } from "./engine.ts";
import type { JointMove } from "./survey.ts";
import { takeImage } from "./images.ts";
import { moveProblem } from "./choices.ts";
import { exposedServices, type MovePlan } from "./plan.ts";
import { knownFolders } from "../node_folders/known_folders.ts";
import { mountedVolumes, refuseIfPresent } from "./present.ts";
import { nameOf, projectsOf, without } from "./project.ts";

/** The steps of `deploy --from-docker`; see `DeployTask`. They only read Docker's volumes and images. */
export class DockerMove {
  readonly #plan: MovePlan;
  readonly #deployment: Deployment & Pick<JointMove, "engine" | "others">;
  /** The project's containers just before they stop. */
  #containers: DockerContainer[] = [];

  constructor(plan: MovePlan, deployment: Deployment & Pick<JointMove, "engine" | "others">) {
    this.#plan = plan;
    this.#deployment = deployment;
  }

  /** `digests` are those of the `TakeOver`. */
  async takeImages(digests: Record<string, string>, interrupt: Interrupt): Promise<void> {
    const { api, action, io } = this.#deployment;
    const { images } = await api.client(ImageService).listImages({}, { signal: interrupt.signal })
      .catch(api.failure(action, interrupt));
    for (const image of this.#plan.images) {
      const name = await takeImage(image, { digests, api, interrupt, io });
      if (!images.some((each) => each.name === name)) await this.#deployment.journal.add("images", name);
    }
  }

  async recheck(interrupt: Interrupt): Promise<void> {
    this.#containers = await this.#unchangedContainers().catch((error) => this.#fail(error, interrupt));
  }

  async stop(interrupt: Interrupt): Promise<void> {
    const { engine, journal } = this.#deployment;
    const { application, project } = this.#plan;
    const { services } = application;
    const containers = this.#containers;
    const { signal } = interrupt;
    try {
      signal.throwIfAborted();
      if (containers.some(({ State }) => State.Running)) {
        await this.#say(`stopping Docker's project ${project.name}`);
      }
      await stopProject(containers, { services, engine, journal, signal });
      const now = await engine.inspect("container", containers.map(({ Id }) => Id));
      const revived = now.find(({ State }) => State.Running);
      if (revived !== undefined) {
        throw new CommandError(`something has started ${nameOf(revived)} again; disable that`);
      }
      await this.#readFilesAgain();
    } catch (error) {
      this.#fail(error as Error, interrupt);
    }
  }

  /** Notes the application with the volumes that it adds. Until then, Docker can start again without a word from the agent. */
  async beforeRollout(): Promise<void> {
    const { application, copies } = this.#plan;
    const { names, slots } = mountedVolumes(application);
    const external = application.services.flatMap(({ externalVolumes }) => externalVolumes);
    const added = names.filter((name) =>
      copies.some(({ volume }) => volume === name) || !external.includes(name)
    );
    await this.#deployment.journal.add("takeOvers", {
      application: application.name,
      volumes: { names: added, slots },
      isExposed: exposedServices(this.#plan).length > 0,
    });
  }

  /** Takes the first backup if that is all that protects the data. */
  async finish(): Promise<void> {
    const stale = this.#plan.copies.length > 0
      ? ", and its volumes are no longer written; change the backup jobs that read them, and"
      : ";";
    await this.#say(
      `warning: Docker's project ${this.#plan.project.name} stays stopped${stale} disable whatever starts it with docker compose`,
    );
    const deployment = this.#deployment;
    const wanted = await protectionOf(deployment.project.application, deployment);
    const volumes = this.#plan.copies.flatMap(({ service, volume }) =>
      hasOnlyBackups(service, wanted) ? volume : []
    );
    if (volumes.length > 0) await takeFirstBackup(volumes, deployment);
  }

  /** Returns the project's containers as they are now. Throws if the plan no longer holds. */
  async #unchangedContainers() {
    const { engine } = this.#deployment;
    const { application, project: planned, copies } = this.#plan;
    // The volumes to which this deployment has begun to copy folders are incomplete, and do not count.
    const known = await knownFolders(this.#deployment.project, this.#deployment);
    await refuseIfPresent({ ...this.#deployment, known });
    const docker = without(this.#deployment.others, await engine.state());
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
    const fresh = (await readProject({ ...options, services: [] }, io)).application;
    for (const { name, template } of application.services) {
      const now = fresh.services.find((each) => each.name === name)?.template;
      // Those that were sent in place of a path of the node are only read.
      const sent = template!.files.filter(({ target }) =>
        now?.mounts.some((each) => each.type === "bind" && each.target === target)
      );
      // A read-only folder that goes in place has got a volume instead.
      const files = [...now?.files ?? [], ...sent].filter(({ target }) =>
        !template!.mounts.some((each) => each.target === target && each.noCopy)
      );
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

  #fail({ message }: Error, interrupt: Interrupt): never {
    const { action } = this.#deployment;
    throw interrupt.error(
      action,
      () => new CommandError(message.startsWith(action) ? message : `${action}: ${message}`),
    );
  }

  #say(text: string): Promise<void> {
    return this.#deployment.io.err(`${printable(text, Infinity)}\n`);
  }
}
