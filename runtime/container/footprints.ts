import type { ContainerSpec, Footprint } from "../engine.ts";
import type { ContainerNetwork } from "../network/contract.ts";
import { PeerWatch } from "../network/peer_watch.ts";
import type { SpecMount } from "../oci/spec.ts";
import { CRUN_RUNTIME, DEFAULT_RUNTIME } from "../catalog/plans.ts";
import { isDirectoryMount } from "../volumes/container_mounts.ts";
import { FileMark } from "../volumes/file_mark.ts";

/** Time after which a container's connections are no longer watched, and count as unknown, in milliseconds. */
export const WATCH_MS = 30 * 60_000;

interface Watched {
  mark: FileMark;
  connections?: { watch: PeerWatch; timer: ReturnType<typeof setTimeout> };
}

/**
 * Keeps track of what containers may have done to data since their creation. Nothing is stored, so a restarted
 * agent knows no footprint.
 */
export class Footprints implements Disposable {
  readonly #watched = new Map<string, Watched>();

  /**
   * Begins a container's footprint, just before its program starts. `mounts` are its resolved mounts. Leaves out a
   * container whose writes this machine's file systems may not show.
   */
  async begin(
    spec: ContainerSpec,
    { mounts, watchesPeers }: { mounts: readonly SpecMount[]; watchesPeers: boolean },
  ): Promise<void> {
    const writesElsewhere = spec.mounts?.some((mount) => mount.type === "share" && !mount.isReadOnly);
    if (writesElsewhere || spec.devices?.length) return;
    if (![DEFAULT_RUNTIME, CRUN_RUNTIME].includes(spec.runtime.name)) return;
    const written = mounts.filter((mount) => isDirectoryMount(mount) && !mount.options.includes("ro"));
    const mark = await FileMark.set(written.map(({ source }) => source));
    if (mark === undefined) return;
    const watch = watchesPeers && spec.networkMode === undefined ? new PeerWatch() : undefined;
    const connections = watch && { watch, timer: setTimeout(() => watch[Symbol.dispose](), WATCH_MS) };
    this.#watched.set(spec.id, { mark, connections });
  }

  /** Notes the network in which a container's program is about to start. */
  follow(id: string, { hostInterface = "" }: ContainerNetwork): void {
    this.#watched.get(id)?.connections?.watch.follow(hostInterface);
  }

  /** Implements `ContainerEngine.footprint`. */
  async read(id: string, { signal }: { signal?: AbortSignal } = {}): Promise<Footprint> {
    const { mark, connections } = this.#watched.get(id) ?? {};
    const areFilesUnchanged = await mark?.isUnchanged({ signal }) ?? false;
    return { areFilesUnchanged, peers: connections?.watch.peers() };
  }

  forget(id: string): void {
    const connections = this.#watched.get(id)?.connections;
    clearTimeout(connections?.timer);
    connections?.watch[Symbol.dispose]();
    this.#watched.delete(id);
  }

  [Symbol.dispose](): void {
    for (const id of this.#watched.keys()) this.forget(id);
  }
}
