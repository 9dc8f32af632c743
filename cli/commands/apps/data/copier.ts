import { mountAtPrivatePath, packFiles } from "../../../../agent/node/root_access.ts";
import { writtenPaths } from "../../../../agent/spec/home/written_paths.ts";
import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { groupWith } from "../../../../agent/spec/service_groups.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { NodeFolderService } from "../../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { allDone } from "../../../../runtime/lib/async.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { apiError } from "../../../client/mod.ts";
import { openPath } from "../../../../runtime/trees/resolved_paths.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import { CommandError } from "../../../exit.ts";
import type { Interrupt } from "../../../interrupt.ts";
import { withElapsedTime } from "../../../output/elapsed_time.ts";
import { formatBytes, formatLines, printable } from "../../../output/mod.ts";
import { importVolume } from "../../volumes/import.ts";
import { tagOf } from "../../../../runtime/lib/error_tags.ts";
import type { CopiedDirectory, Deployment } from "../deployment/deployment.ts";
import { copiesOf, minCopiesOf, protectionOf } from "../deployment/protection.ts";
import type { RequiredSpace } from "./required_space.ts";

/** The planned copy of a directory into a volume. */
export interface Transfer extends CopiedDirectory {
  /** Name of the node that gets the volume. */
  readonly to: string;
  /**
   * Whether the agent on this machine copies the directory while it is still in use. Otherwise the CLI sends
   * it as an archive after its services stop.
   */
  readonly isDirect: boolean;
  /** Mirroring and snapshot settings of the new volume; see `PrecopyRequest`. */
  readonly settings: {
    copies: number;
    minCopies: number;
    snapshots: boolean;
    joins: string[];
    databasePaths: string[];
  };
}

/**
 * Chooses the node to which each directory is copied as a volume. `volumeNodes` holds the nodes that the
 * agent has planned, keyed by volume name or, for a replica's own volume, by the id of the replica's slot.
 */
export async function planTransfers(
  directories: readonly CopiedDirectory[],
  deployment: Deployment & { volumeNodes: Readonly<Record<string, string>> },
): Promise<Transfer[]> {
  if (directories.length === 0) return [];
  const { project: { application }, volumeNodes, known: { node: nodeName } } = deployment;
  const wanted = await protectionOf(application, deployment);
  return directories.map((directory) => {
    const { volume, slot } = directory;
    const volumesOf = (each: Service) => [
      ...requestedVolumes(each.template),
      ...each.name === slot?.service.name ? [volume] : [],
    ];
    const { members, volumes } = groupWith([volume], application.services, volumesOf);
    const templates = members.map(({ template }) => template);
    const copies = Math.max(...members.map((service) => copiesOf(service, wanted)));
    const to = volumeNodes[slot?.id ?? volume] ?? nodeName;
    const settings = {
      // If only one copy of the volume is wanted, send 0, which means unset. Volumes that are mounted
      // together share their number of copies, so an explicit 1 would remove the mirrors of the services'
      // other volumes.
      copies: copies > 1 ? copies : 0,
      minCopies: Math.max(0, ...members.map((service) => minCopiesOf(service, wanted))),
      joins: volumes.filter((name) => name !== volume),
      snapshots: templates.some(({ mounts }) => mounts.some(({ snapshots }) => snapshots)),
      databasePaths: writtenPaths(members, { volume }).databases,
    };
    return { ...directory, to, isDirect: to === nodeName && isRootOnNode(deployment), settings };
  });
}

/**
 * Throws {@linkcode CommandError} if a target node, or the nodes for the mirrors, lack the free space for
 * these volumes.
 */
export async function requireSpace(
  transfers: readonly Transfer[],
  { requiredSpace, interrupt, api, action }: Deployment & {
    requiredSpace: RequiredSpace;
    interrupt: Interrupt;
  },
): Promise<void> {
  for (const [node, all] of Map.groupBy(transfers, ({ to }) => to)) {
    const volumes = all.map(({ sizeBytes, isDirect, settings: { copies, minCopies, joins } }) => ({
      sizeBytes,
      copies,
      minCopies,
      joins,
      isDirect,
    }));
    await requiredSpace.require(node, { volumes, signal: interrupt.signal }).catch((error) => {
      const { message } = apiError(action, api, error);
      const largest = largestFirst(all).find(({ label, path }) => label === path);
      const advice = largest && tagOf(error) === "volume-disk-full"
        ? `; free some space, or leave out ${
          printable(largest.path)
        } or one of its subdirectories with --exclude-folder`
        : "";
      throw interrupt.error(action, () => new CommandError(message + advice));
    });
  }
}

/**
 * Seeds new volumes while the source directories are still in use, so that only the last changes must be
 * copied after the services stop. The methods throw {@linkcode CommandError}.
 */
export class Copier implements Disposable {
  readonly #transfers: Transfer[] = [];
  readonly #deployment: Deployment & { interrupt: Interrupt };
  /**
   * Resources held until disposal: the ID-mapped mounts of the directories that are being copied, and the
   * streaming calls that track changes in them.
   */
  readonly #held = new DisposableStack();

  constructor(deployment: Deployment & { interrupt: Interrupt }) {
    this.#deployment = deployment;
  }

  /**
   * Creates the volumes that are stored on this node, and copies the source directories into them for the
   * first time.
   */
  async begin(transfers: readonly Transfer[]): Promise<void> {
    for (const each of transfers) this.#transfers.push({ ...each, path: await this.#viewOf(each) });
    for (const each of this.#direct) await this.#precopy(each);
  }

  /**
   * Copies what has changed in the source directories since they were last copied. Call this shortly before
   * stopping the services, because all later changes must be copied during the downtime.
   */
  async catchUp(): Promise<void> {
    // Copy the largest directories first. The smaller ones then take little time, so few new changes
    // accumulate in the large ones before the services stop.
    for (const { label, volume } of largestFirst(this.#direct)) {
      await this.#show(`checking ${label} for changes`, this.#pass({ volume, isLast: false }));
    }
  }

  /**
   * Copies the last changes from the source directories to the volumes. Call this once nothing writes to the
   * source directories.
   */
  async finish(): Promise<void> {
    const { api, interrupt, io } = this.#deployment;
    await io.err(formatLines(this.#direct.map(({ label }) => `copying the last changes in ${label}`)));
    const passes = this.#direct.map(({ volume }) => this.#pass({ volume, isLast: true }));
    await this.#show("copying the last changes", allDone(passes));
    for (const { label, path, volume, to } of this.#transfers.filter(({ isDirect }) => !isDirect)) {
      await io.err(formatLines([`copying all of ${label}`]));
      using source = openPath({ realPath: path });
      const archive = packFiles(source.descriptor ?? path, interrupt.signal);
      await importVolume({ name: volume, node: to, archive }, { api, interrupt });
    }
  }

  [Symbol.dispose](): void {
    this.#held.dispose();
  }

  get #direct(): Transfer[] {
    return this.#transfers.filter(({ isDirect }) => isDirect);
  }

  async #precopy({ label, path, volume, sizeBytes, settings }: Transfer): Promise<void> {
    const { interrupt, api, action, io } = this.#deployment;
    await io.err(formatLines([`copying ${label} (${formatBytes(sizeBytes)})`]));
    const ending = this.#held.adopt(new AbortController(), (each) => each.abort());
    const stream = api.client(NodeFolderService).precopy(
      { path, volume, sizeBytes: BigInt(sizeBytes), ...settings },
      { signal: AbortSignal.any([ending.signal, interrupt.signal]), timeoutMs: 0 },
    )[Symbol.asyncIterator]();
    await this.#show(`copying ${label}`, stream.next()).catch(api.failure(action, interrupt));
    stream.next().catch(() => {}); // Ignore errors of this stream. If it breaks, the next call to the agent reports that.
  }

  #show<T>(label: string, step: Promise<T>): Promise<T> {
    return withElapsedTime(step, { label, io: this.#deployment.io });
  }

  async #pass(request: { volume: string; isLast: boolean }): Promise<void> {
    const { interrupt, api, action } = this.#deployment;
    await api.client(NodeFolderService).catchUp(request, interrupt.callOptions).catch(
      api.failure(action, interrupt),
    );
  }

  /**
   * Returns the path from which to read the files to copy. If their containers use a user namespace, this is
   * a new ID-mapped mount that shows the owners as the containers see them.
   */
  async #viewOf({ label, path, idMaps }: Transfer): Promise<string> {
    if (idMaps === undefined) return path;
    using source = openPath({ realPath: path });
    const view = await mountAtPrivatePath(source, { idMaps, isReadOnly: true }).catch((error) => {
      throw new CommandError(
        `${this.#deployment.action}: ${reasonOf(error)}; ` +
          `pack ${label} with tar in a container, and give it to "hypercore volume import"`,
      );
    });
    return this.#held.use(view).path;
  }
}

function largestFirst(transfers: readonly Transfer[]): Transfer[] {
  return transfers.toSorted((a, b) => b.sizeBytes - a.sizeBytes);
}
