import type { VolumeUser } from "../../workloads/volume_provider.ts";
import type { StoredVolume } from "../../../runtime/volumes/mod.ts";

/** What the volumes of a node need from its covered folders, by their names. Implemented in agent/storage/managed_directories/mod.ts. */
export interface ManagedDirectoryVolumes {
  /** Returns the covers that need a lease, as if each were a workload. */
  users(): VolumeUser[];
  /** Returns the paths of this machine that belong to a volume, whether or not they are live. */
  pathsOf(name: string): Promise<string[]>;
  /** Has a volume that has just become usable here mounted at its paths soon. */
  wake(name: string): void;
  /** Waits until a volume is mounted at its paths on this node. Returns a sentence for each path at which it cannot be mounted in time. */
  awaitLive(name: string, signal: AbortSignal): Promise<string[]>;
  /**
   * Keeps the programs of the machine from writing to volumes until disposal, because their files are copied or replaced. Their paths
   * fail meanwhile. Throws `precondition` if a program keeps a file open for writing.
   */
  seal(names: readonly string[]): Promise<Disposable>;
  /** Like {@linkcode seal}, but only for plain directories. The unmount of an image ends all writes by itself. */
  sealPlain(names: readonly string[]): Promise<Disposable>;
  /** Reports whether a path that this node has published does not lead to its volume at this moment. */
  isCutOff(path: string): boolean;
  /** Makes a plain folder of the path that a volume covers, if it is live here and the user has emptied it. */
  releaseEmpty(name: string): Promise<void>;
  /** Keeps shells that are still inside a volume from reading it, after it was set aside under another name. */
  evictShells(volume: StoredVolume, keptAs: string): Promise<void>;
  /** Lets the paths of a volume fail, because this node's copy is outdated. Never throws. */
  unmountLive(name: string): void;
}
