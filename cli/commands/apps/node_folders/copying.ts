import { posix } from "node:path";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { findApplication } from "../../../client/names.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import type { Interrupt } from "../../../interrupt.ts";
import { formatLines } from "../../../output/mod.ts";
import type { CopiedPart, Deployment, DeployTask } from "../deployment.ts";
import { isIncomplete } from "../copy_record.ts";
import { followRollout } from "../rollout.ts";
import { type Conversion, hasSource, usersOf } from "./conversions.ts";
import { knownFolders } from "./known_folders.ts";

/** Names the folders to copy, and stops their services for the last changes. */
export class Copying implements DeployTask {
  readonly #deployment: Deployment;
  readonly #conversions: readonly Conversion[];
  #filled = new Set<string>();

  constructor(conversions: readonly Conversion[], deployment: Deployment) {
    this.#conversions = conversions.filter(hasSource);
    this.#deployment = deployment;
  }

  get stopsServices(): boolean {
    return this.#conversions.some((each) => usersOf(each).length > 0);
  }

  get parts(): CopiedPart[] {
    return this.#conversions.map(({ path, facts, excluded, volume, subpath, source }) => ({
      label: path,
      path: facts.realPath,
      subpath: facts.kind === "file" ? posix.join(subpath, posix.basename(facts.realPath)) : subpath,
      excluded,
      volume,
      sizeBytes: facts.sizeBytes,
      node: source.node,
    }));
  }

  async stop(interrupt: Interrupt): Promise<void> {
    const { project: { application: { name: application } }, api, action } = this.#deployment;
    const users = this.#conversions.flatMap(usersOf).filter((user) => user.application === application);
    if (users.length === 0) return;
    const present = (await findApplication(api, application, interrupt.signal))?.services ?? [];
    const all = present.filter(({ name }) => users.some(({ service }) => service === name));
    if (all.length === 0) return;
    const running = all.filter(({ stopped, replicas }) => stopped < replicas).map(({ name }) => name);
    await this.#deployment.journal.add("stoppedServices", { application, services: running });
    if (await this.#stop(all.map(({ name }) => name)) === exitCode.ok) return;
    throw new CommandError(`${action}: its services must stop before their folders are copied`);
  }

  fill(): Promise<void> {
    this.#filled = new Set(this.#conversions.map(({ volume }) => volume));
    return Promise.resolve();
  }

  async undo(): Promise<void> {
    const { project: { application: { name } }, api, io } = this.#deployment;
    try {
      if (this.#filled.size === 0) return;
      const state = await findApplication(api, name);
      const known = await this.#knownFolders();
      const used = state ? known.folders?.volumes.map(({ volume }) => volume) ?? [] : [];
      const kept = this.#conversions.filter(({ volume }) => used.includes(volume));
      await io.err(formatLines(
        kept.map(({ path, volume }) =>
          `warning: ${name} keeps ${path} in the volume ${volume}, which may have newer data`
        ),
      ));
      // The agent deletes the incomplete ones.
      for (const volume of this.#filled) {
        if (used.includes(volume) || isIncomplete(volume, { known })) continue;
        await this.#reportUnused(volume);
      }
    } catch (error) {
      await io.err(formatLines([`warning: ${reasonOf(error)}`]));
    }
  }

  /** Returns the volumes that take the place of folders now. The agent decides which of them outlast a failed rollout. */
  #knownFolders() {
    const { project, api } = this.#deployment;
    return knownFolders(project, {
      api,
      action: `Cannot find out whether "${project.application.name}" uses its new volumes`,
    });
  }

  /** Names a volume that no deployment will use. It stays, because a replica may have confirmed writes to it before it failed. */
  async #reportUnused(name: string): Promise<void> {
    const { api, io } = this.#deployment;
    const { volumes } = await api.client(VolumeService).list({ name }).catch(
      api.failure("Cannot list the volumes"),
    );
    // A deleted volume whose backups remain is listed without a node.
    if (volumes.every(({ node }) => node === "")) return;
    await io.err(formatLines([
      `warning: no later deployment uses the node's folders in the volume ${name}, which has anything that the failed replicas wrote; ` +
      `to delete it: hypercore volume remove ${name}`,
    ]));
  }

  #stop(services: string[]): Promise<number> {
    const { project: { application: { name: application } }, api, io } = this.#deployment;
    return followRollout({
      api,
      application,
      action: `Cannot stop the services of "${application}" that use its folders`,
      call: (options) => api.client(AppService).stop({ application, services }, options),
    }, { ...io, out: () => Promise.resolve() });
  }
}
