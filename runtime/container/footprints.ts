import type { ContainerSpec, Footprint } from "../engine.ts";
import type { ContainerNetwork } from "../network/contract.ts";
import { PeerWatch } from "../network/peer_watch.ts";
import type { SpecMount } from "../oci/spec.ts";
import { CRUN_RUNTIME, DEFAULT_RUNTIME } from "../catalog/plans.ts";
import { isDirectoryMount } from "../volumes/container_mounts.ts";
import { FileMark } from "../volumes/file_mark.ts";

/**
 * Keeps track of what containers may have done to data since their creation. Nothing is stored, so a restarted
 * agent knows no footprint.
 */
export class Footprints implements Disposable {
  readonly #watched = new Map<string, { mark: FileMark; connections?: PeerWatch }>();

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
    const connections = watchesPeers && spec.networkMode === undefined ? new PeerWatch() : undefined;
    this.#watched.set(spec.id, { mark, connections });
  }

  /** Notes the network in which a container's program is about to start. */
  follow(id: string, { hostInterface = "" }: ContainerNetwork): void {
    this.#watched.get(id)?.connections?.follow(hostInterface);
  }

  /** Implements `ContainerEngine.footprint`. */
  async read(id: string, { signal }: { signal?: AbortSignal } = {}): Promise<Footprint> {
    const { mark, connections } = this.#watched.get(id) ?? {};
    const areFilesUnchanged = await mark?.isUnchanged({ signal }) ?? false;
    return { areFilesUnchanged, peers: connections?.peers() };
  }

  forget(id: string): void {
    this.#watched.get(id)?.connections?.[Symbol.dispose]();
    this.#watched.delete(id);
  }

  [Symbol.dispose](): void {
    for (const id of this.#watched.keys()) this.forget(id);
  }
}
