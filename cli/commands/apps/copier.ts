import { packFiles, privateView, subjectOf } from "../../../agent/node/root_access.ts";
import { requestedVolumes } from "../../../agent/spec/mounts.ts";
import { groupWith } from "../../../agent/spec/service_groups.ts";
import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { NodeFolderService } from "../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { allDone } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { apiError } from "../../client/mod.ts";
import type { VolumeSeed } from "../../compose/types.ts";
import { CommandError } from "../../exit.ts";
import { formatBytes, formatLines, printable } from "../../output/mod.ts";
import { importVolume } from "../volumes/volume.ts";
import type { CopiedPart, Deployment, DeployTask, Filling } from "./deployment.ts";
import { planSeedCopies } from "./folders/seed_copies.ts";
import { copiesOf, type Wanted } from "./node_folders/binds.ts";
import { entriesToRead, survey, type Surveyor } from "./node_folders/survey.ts";
import { rootAccess } from "./mounts/root.ts";
import { protectionOf } from "./protection.ts";
import type { Room } from "./room.ts";

/** The parts of a volume, and their way. `from` is absent if no node can read them for this user. */
interface Transfer {
  volume: string;
  parts: CopiedPart[];
  sizeBytes: number;
  from: string | undefined;
  to: string;
  /** The services of the volume's group. */
  members: Service[];
}

/** Returns `tasks` between those that copy their `parts`, and the new folders of the project that a node can read. */
export async function withCopies(
  tasks: DeployTask[],
  { seeds, ...given }: Deployment & { seeds: readonly VolumeSeed[] },
): Promise<DeployTask[]> {
  if (given.project.application.sources!.copies.length === 0) return tasks;
  const deployment = { ...given, root: rootAccess(given) };
  const all = [
    ...tasks,
    ...await planSeedCopies(seeds, { ...deployment, others: tasks.flatMap(({ parts = [] }) => parts) }),
  ];
  const parts = all.flatMap(({ parts = [] }) => parts);
  if (parts.length === 0) return tasks;
  const ownNode = deployment.root &&
    (await survey([], deployment)).called.node;
  const wanted = await protectionOf(given.project.application, given);
  return [new Copier(parts, { ...deployment, ownNode, wanted }), ...all];
}

/**
 * Fills new volumes while their sources are in use, so that only the last changes are copied after the stop. A volume that belongs on
 * another machine is sent as an archive then.
 */
class Copier implements DeployTask {
  readonly #parts: readonly CopiedPart[];
  /** `ownNode` is the name of this machine, if the user is root on the called node. */
  readonly #deployment: Surveyor & { wanted: Wanted; ownNode: string | undefined };
  /** Ends the calls that note the changes. */
  readonly #precopies = new AbortController();
  readonly #views = new DisposableStack();

  constructor(
    parts: readonly CopiedPart[],
    deployment: Surveyor & { wanted: Wanted; ownNode: string | undefined },
  ) {
    this.#parts = parts.map((part) => ({ ...part, node: part.node ?? deployment.ownNode }));
    this.#deployment = deployment;
  }

  async check({ room, ...filling }: Filling & { room: Room }): Promise<void> {
    const { project, api, action } = this.#deployment;
    const { interrupt } = filling;
    for (const [node, all] of Map.groupBy(this.#transfers(filling), ({ to }) => to)) {
      const volumes = all.map((each) => ({
        sizeBytes: each.sizeBytes,
        copies: this.#copiesOf(each),
        isDirect: isDirect(each),
      }));
      await room.require(node, { volumes, signal: interrupt.signal }).catch((error) => {
        const { message } = apiError(action, api, error);
        const largest = all.flatMap(({ parts }) => parts).sort((a, b) => b.sizeBytes - a.sizeBytes)
          .find(({ label }) => project.application.folders?.volumes.some(({ path }) => path === label));
        const advice = largest && / (is|are) free/.test(message)
          ? `; free some space, or leave out a folder: --exclude-folder ${printable(largest.label)}`
          : "";
        throw interrupt.error(action, () => new CommandError(message + advice));
      });
    }
  }

  async prepare(filling: Filling): Promise<void> {
    const { api, action } = this.#deployment;
    const { interrupt } = filling;
    const signal = AbortSignal.any([this.#precopies.signal, interrupt.signal]);
    await this.#shiftOwners();
    await using _allowed = await this.#allowReading();
    for (const transfer of this.#transfers(filling).filter(isDirect)) {
      const templates = transfer.members.map(({ template }) => template!);
      await this.#say(transfer, ({ label, sizeBytes }) => `${label} (${formatBytes(sizeBytes)})`);
      const stream = api.client(NodeFolderService).precopy({
        ...this.#requestFor(transfer),
        sizeBytes: BigInt(transfer.sizeBytes),
        copies: this.#copiesOf(transfer),
        minCopies: Math.max(0, ...templates.map(({ volumeMinCopies }) => volumeMinCopies)),
        snapshots: templates.some(({ mounts }) => mounts.some(({ snapshots }) => snapshots)),
      }, { signal, timeoutMs: 0 })[Symbol.asyncIterator]();
      await stream.next().catch(api.failure(action, interrupt));
      stream.next().catch(() => {}); // the next call reports a stream that has broken
    }
  }

  async catchUp(filling: Filling): Promise<void> {
    const { api, action } = this.#deployment;
    const { interrupt } = filling;
    // The largest first, so that few changes gather while the others are visited.
    for (
      const { volume, from } of this.#transfers(filling).filter(isDirect).sort((a, b) =>
        b.sizeBytes - a.sizeBytes
      )
    ) {
      await api.client(NodeFolderService).catchUp({ volume, node: from }, interrupt.callOptions).catch(
        api.failure(action, interrupt),
      );
    }
  }

  async fill(filling: Filling): Promise<void> {
    const transfers = this.#transfers(filling);
    const sent = transfers.filter((each) => !isDirect(each));
    using _views = this.#views;
    await allDone(transfers.filter(isDirect).map((each) => this.#fill(each, filling)));
    await using _allowed = sent.length > 0 ? await this.#allowReading() : undefined;
    for (const transfer of sent) await this.#fill(transfer, filling);
  }

  finish(): Promise<void> {
    this.#precopies.abort();
    return Promise.resolve(this.#views.dispose());
  }

  undo(): Promise<void> {
    return this.finish();
  }

  async #fill(transfer: Transfer, { interrupt }: Filling): Promise<void> {
    const { api, action } = this.#deployment;
    const { volume, parts, from, to } = transfer;
    const isPrecopied = isDirect(transfer);
    await this.#say(
      transfer,
      ({ label }) => isPrecopied ? `the last changes in ${label}` : `all of ${label}`,
    );
    if (from === undefined) {
      const archive = packFiles(parts[0].path, interrupt.signal);
      return void await importVolume({ name: volume, node: to, archive }, { api, interrupt });
    }
    await api.client(NodeFolderService).fill(
      { ...this.#requestFor(transfer), volumeNode: to, isPrecopied },
      interrupt.callOptions,
    )
      .catch(api.failure(action, interrupt));
  }

  /** Chooses the node of each volume, which the rest of its group then follows. */
  #transfers({ volumeNodes }: Filling): Transfer[] {
    const { services } = this.#deployment.project.application;
    return Array.from(Map.groupBy(this.#parts, ({ volume }) => volume), ([volume, parts]) => {
      const [{ node: from, slot }] = parts;
      const volumesOf = (
        each: Service,
      ) => [...requestedVolumes(each.template!), ...each.name === slot?.service.name ? [volume] : []];
      const { volumes, members } = groupWith([volume], services, volumesOf);
      const to = volumeNodes[slot?.id ?? volume] ?? from ?? "";
      for (const name of to === "" ? [] : volumes) volumeNodes[name] ??= to;
      return {
        volume,
        parts,
        from,
        to,
        members,
        sizeBytes: parts.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0),
      };
    });
  }

  #requestFor({ volume, parts, from }: Transfer) {
    return { volume, parts, node: from, application: this.#deployment.project.application.name };
  }

  /** Returns zero in place of one, which would override the setting of the volumes that it is used with. */
  #copiesOf({ members }: Transfer): number {
    const copies = Math.max(...members.map((service) => copiesOf(service, this.#deployment.wanted)));
    return copies > 1 ? copies : 0;
  }

  /** Replaces the paths of the parts with `idMaps` by views in which the files have the owners that their containers see. */
  async #shiftOwners(): Promise<void> {
    for (const part of this.#parts) {
      if (part.idMaps === undefined) continue;
      const view = await privateView(part, { idMaps: part.idMaps, isReadOnly: true }).catch((error) => {
        throw new CommandError(
          `${this.#deployment.action}: ${
            reasonOf(error)
          }; pack ${part.label} with tar in a container, and give it to "hypercore volume import"`,
        );
      });
      part.path = this.#views.use(view).path;
    }
  }

  /** Lets the agent of this machine open its parts, until the disposal. */
  async #allowReading(): Promise<AsyncDisposable | undefined> {
    const { root, ownNode } = this.#deployment;
    if (root === undefined) return undefined;
    const own = this.#parts.filter(({ node }) => node === ownNode).map(({ path }) => path);
    // Any other is the target of a link that has appeared since the question.
    const entries = (await entriesToRead(own, root)).filter((entry) => own.includes(subjectOf(entry)));
    return entries.length > 0 ? { [Symbol.asyncDispose]: await root.allow(entries) } : undefined;
  }

  #say({ parts, from }: Transfer, subjectOf: (part: CopiedPart) => string): Promise<void> {
    return this.#deployment.io.err(
      formatLines(parts.map((part) => `copying ${subjectOf(part)}${from ? ` on ${from}` : ""}`)),
    );
  }
}

/** Reports whether the parts are copied while they are in use, and straight into their volume. */
function isDirect({ from, to }: Transfer): boolean {
  return from === to;
}
