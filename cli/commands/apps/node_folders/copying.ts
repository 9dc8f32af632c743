import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { groupWith } from "../../../../agent/spec/service_groups.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { NodeFolderService } from "../../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { apiError } from "../../../client/mod.ts";
import { findApplication } from "../../../client/names.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import type { Interrupt } from "../../../interrupt.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import { isIncomplete } from "../copy_record.ts";
import type { DeployTask, Filling } from "../deployment.ts";
import { followRollout } from "../rollout.ts";
import type { Room } from "../room.ts";
import { copiesOf, type Wanted } from "./binds.ts";
import { type Conversion, hasSource, usersOf } from "./conversions.ts";
import { knownFolders } from "./known_folders.ts";
import { entriesToRead, type Surveyor } from "./survey.ts";
import { subjectOf } from "../../../../agent/node/root_access.ts";

/** Copies folders into their volumes, and stops their services only for the last changes. After a failure, it starts them again. */
export class Copying implements DeployTask {
  readonly #deployment: Surveyor & { wanted: Wanted };
  readonly #conversions: readonly Conversion[];
  #stopped: string[] = [];
  readonly #filled = new Set<string>();
  /** Ends the calls that note the changes of folders. */
  readonly #precopies = new AbortController();

  constructor(conversions: readonly Conversion[], deployment: Surveyor & { wanted: Wanted }) {
    this.#conversions = conversions.filter(hasSource);
    this.#deployment = deployment;
  }

  get stopsServices(): boolean {
    return this.#conversions.some((each) => usersOf(each).length > 0);
  }

  async check({ interrupt, volumeNodes, room }: Filling & { room: Room }): Promise<void> {
    const { api, action } = this.#deployment;
    for (
      const [node, all] of Map.groupBy(
        this.#conversions,
        ({ volume, source }) => volumeNodes[volume] ?? source.node,
      )
    ) {
      const volumes = all.map((each) => ({
        sizeBytes: each.facts.sizeBytes,
        copies: this.#copiesOf(each),
        isDirect: isDirect(each, node),
      }));
      await room.require(node, { volumes, signal: interrupt.signal }).catch((error) => {
        const [{ path }] = all.toSorted((a, b) => b.facts.sizeBytes - a.facts.sizeBytes);
        const { message } = apiError(action, api, error);
        const advice = / (is|are) free/.test(message)
          ? `; free some space, or leave out a folder: --exclude-folder ${printable(path)}`
          : "";
        throw interrupt.error(action, () => new CommandError(message + advice));
      });
    }
  }

  async prepare(filling: Filling): Promise<void> {
    const { api, action, io } = this.#deployment, { interrupt } = filling;
    const signal = AbortSignal.any([this.#precopies.signal, interrupt.signal]);
    await using _allowed = await this.#allowReading();
    // The largest first, so that few changes gather while the others are copied.
    for (const conversion of this.#conversions.toSorted((a, b) => b.facts.sizeBytes - a.facts.sizeBytes)) {
      const { path, facts, excluded, volume, source } = conversion;
      const { volumeNode, members } = this.#place(conversion, filling);
      if (!isDirect(conversion, volumeNode)) continue;
      await io.err(formatLines([`copying ${path} of ${source.node} to the volume ${volume}`]));
      this.#filled.add(volume);
      const stream = api.client(NodeFolderService).precopy({
        path: facts.realPath,
        excluded,
        node: source.nodeId,
        volume,
        sizeBytes: BigInt(facts.sizeBytes),
        // Asking for one copy would override the setting of the volumes that it is used with.
        copies: this.#copiesOf(conversion) > 1 ? this.#copiesOf(conversion) : 0,
        minCopies: Math.max(0, ...members.map(({ volumeMinCopies }) => volumeMinCopies)),
        snapshots: members.some(({ mounts }) => mounts.some(({ snapshots }) => snapshots)),
      }, { signal, timeoutMs: 0 })[Symbol.asyncIterator]();
      await stream.next().catch(api.failure(action, interrupt));
      stream.next().catch(() => {}); // `fill` reports a stream that has broken
    }
  }

  async stop(interrupt: Interrupt): Promise<void> {
    const { project: { application: { name: application } }, api, action } = this.#deployment;
    const users = this.#conversions.flatMap(usersOf).filter((user) => user.application === application);
    if (users.length === 0) return;
    const present = (await findApplication(api, application, interrupt.signal))?.services ?? [];
    const all = present.filter(({ name }) => users.some(({ service }) => service === name));
    if (all.length === 0) return;
    this.#stopped = all.filter(({ stopped, replicas }) => stopped < replicas).map(({ name }) => name);
    if (await this.#switch("stop", all.map(({ name }) => name)) === exitCode.ok) return;
    throw new CommandError(`${action}: its services must stop before their folders are copied`);
  }

  async fill(filling: Filling): Promise<void> {
    const { api, action, io } = this.#deployment, { interrupt } = filling;
    await using _allowed = await this.#allowReading();
    for (const conversion of this.#conversions) {
      const { path, facts, excluded, volume, source } = conversion;
      const { volumeNode } = this.#place(conversion, filling), isPrecopied = this.#filled.has(volume);
      const subject = isPrecopied ? `the last changes in ${path}` : path;
      await io.err(formatLines([`copying ${subject} of ${source.node} to the volume ${volume}`]));
      // Before the call, which may succeed although it is interrupted.
      this.#filled.add(volume);
      await api.client(NodeFolderService)
        .fill(
          { path: facts.realPath, excluded, node: source.nodeId, volume, volumeNode, isPrecopied },
          interrupt.callOptions,
        )
        .catch(api.failure(action, interrupt));
    }
  }

  finish(): Promise<void> {
    return Promise.resolve(this.#precopies.abort());
  }

  async undo(): Promise<void> {
    this.#precopies.abort();
    const { project: { application: { name } }, api, io } = this.#deployment;
    try {
      if (this.#filled.size + this.#stopped.length === 0) return;
      const state = await findApplication(api, name), known = await this.#knownFolders();
      const used = state ? known.folders?.volumes.map(({ volume }) => volume) ?? [] : [];
      const kept = this.#conversions.filter(({ volume }) => used.includes(volume));
      await io.err(formatLines(
        kept.map(({ path, volume }) =>
          `warning: ${name} keeps ${path} in the volume ${volume}, which may have newer data`
        ),
      ));
      const isRolling = kept.length > 0 && state!.status === "rolling out";
      if (this.#stopped.length > 0 && !isRolling) await this.#switch("start", this.#stopped);
      // The agent deletes the incomplete ones.
      for (const volume of this.#filled) {
        if (used.includes(volume) || isIncomplete(volume, { known })) continue;
        await this.#discard(volume, { mayBeWritten: state !== undefined });
      }
    } catch (error) {
      await io.err(formatLines([`warning: ${reasonOf(error)}`]));
    }
  }

  /** Lets the agent read the folders of the called node, until the disposal. */
  async #allowReading(): Promise<AsyncDisposable | undefined> {
    const { root } = this.#deployment;
    const own = this.#conversions.filter(({ source }) => source.isCalled).map(({ facts }) => facts.realPath);
    const lacking = root === undefined ? [] : await entriesToRead(own, root);
    // Any other is the target of a link that has appeared since the question.
    const entries = lacking.filter((entry) => own.includes(subjectOf(entry)));
    return entries.length > 0 ? { [Symbol.asyncDispose]: await root!.allow(entries) } : undefined;
  }

  /** Returns the node of a folder's volume, which the rest of its group then follows, and the templates of that group. */
  #place({ volume, source }: Conversion, { volumeNodes }: Filling) {
    const templates = this.#deployment.project.application.services.map(({ template }) => template!);
    const { volumes, members } = groupWith([volume], templates, requestedVolumes);
    const volumeNode = volumeNodes[volume] ?? source.node;
    for (const name of volumes) volumeNodes[name] ??= volumeNode;
    return { volumeNode, members };
  }

  /** Returns the volumes that take the place of folders now. The agent decides which of them outlast a failed rollout. */
  #knownFolders() {
    const { project, api } = this.#deployment;
    return knownFolders(project, {
      api,
      action: `Cannot find out whether "${project.application.name}" uses its new volumes`,
    });
  }

  /** Removes a volume that no deployment will use, unless a replica may have confirmed writes to it before it failed. */
  async #discard(name: string, { mayBeWritten }: { mayBeWritten: boolean }): Promise<void> {
    const { api, io } = this.#deployment, client = api.client(VolumeService);
    const fail = api.failure(`Cannot remove the unused volume "${name}"`);
    const { volumes } = await client.list({ name }).catch(fail);
    if (volumes.length === 0) return;
    if (!mayBeWritten) return void await client.remove({ name }, { timeoutMs: 0 }).catch(fail);
    await io.err(formatLines([
      `warning: no later deployment uses the volume ${name}, which has anything that the failed replicas wrote; ` +
      `to delete it: hypercore volume remove ${name}`,
    ]));
  }

  #copiesOf({ binds }: Conversion): number {
    return Math.max(...binds.map(({ service }) => copiesOf(service, this.#deployment.wanted)));
  }

  #switch(verb: "stop" | "start", services: string[]): Promise<number> {
    const { project: { application: { name: application } }, api, io } = this.#deployment;
    return followRollout({
      api,
      application,
      action: `Cannot ${verb} the services of "${application}" that use its folders`,
      call: (options) => api.client(AppService)[verb]({ application, services }, options),
    }, { ...io, out: () => Promise.resolve() });
  }
}

/** Reports whether a source is copied while it is in use, and straight into its volume on `volumeNode`. Others are sent as an archive. */
function isDirect({ facts, source }: Conversion, volumeNode: string): boolean {
  return facts.kind === "folder" && volumeNode === source.node;
}
