import type { VolumeUser } from "../../workloads/volume_provider.ts";
import type { StoredVolume } from "../../../runtime/volumes/mod.ts";

/**
 * The operations that a node's volumes need from its managed directories, by volume name. Implemented in
 * agent/storage/managed_directories/mod.ts.
 */
export interface ManagedDirectoryVolumes {
  /**
   * Returns the managed directories on this node that may stay mounted only while this node holds the lease
   * on their volume. Each is described in the same form as a workload that uses the volume.
   */
  users(): VolumeUser[];
  /**
   * Returns the paths of a volume's managed directories on this machine, whether or not the volume is mounted
   * there.
   */
  pathsOf(name: string): Promise<string[]>;
  /**
   * Schedules the mounting of a volume at its managed directories, after the volume has become usable on this
   * node.
   */
  wake(name: string): void;
  /**
   * Waits until a volume is mounted at its managed directories on this node. Returns a message for each path
   * at which it cannot be mounted in time.
   */
  awaitLive(name: string, signal: AbortSignal): Promise<string[]>;
  /**
   * Blocks programs on the host from writing to these volumes while their files are copied or replaced. Until
   * the result is disposed, access to their managed directories fails. Throws `precondition` if a program
   * keeps a file open for writing.
   */
  seal(names: readonly string[]): Promise<Disposable>;
  /**
   * Blocks programs on the host from writing to those of the volumes that are plain directories, as
   * {@linkcode seal} does for all volumes. A disk image does not need this, because unmounting it stops all
   * writes.
   */
  sealPlain(names: readonly string[]): Promise<Disposable>;
  /**
   * Returns whether `path` is a managed directory of this node whose volume is currently not available there.
   * Only directories that the other nodes know about count.
   */
  isCutOff(path: string): boolean;
  /**
   * Turns a volume's managed directory back into a plain directory, if the volume is mounted there and the
   * user has emptied it. Returns whether it has done so.
   */
  releaseEmpty(name: string): Promise<boolean>;
  /**
   * Blocks shells whose working directory is inside a volume from reading it, after the volume was set aside
   * under another name.
   */
  evictShells(volume: StoredVolume, keptAs: string): Promise<void>;
  /**
   * Unmounts a volume from its managed directories, so that access to them fails, because this node's copy is
   * outdated. Never throws.
   */
  unmountLive(name: string): void;
}

/** The way to remove the volume of a managed directory that has no home node. */
export const MOUNT_AND_EMPTY = 'mount it with "hypercore checkout APP DIR", and delete its files there first';
