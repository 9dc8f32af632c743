import type { ContainerMount } from "../../../runtime/engine.ts";
import type { MirrorStatus } from "../../workloads/volume_provider.ts";

/** What a workload asks of its volumes. */
export interface MirrorRequest {
  mounts: readonly ContainerMount[];
  /** Number of copies; zero for no change. */
  copies: number;
}

/** What the volumes of a node need from its mirrors, by their names. Implemented by `mirroredVolumes` in agent/storage/mirrors/mod.ts. */
export interface MirroredVolumes {
  /** Throws the reason if {@linkcode configure} would refuse. Changes nothing. */
  check(request: MirrorRequest): Promise<void>;
  /** Applies the request of a workload that is about to be created. This node holds its volumes. */
  configure(request: MirrorRequest, signal?: AbortSignal): Promise<void>;
  /** Mounts a volume that this node holds at its data directory. Throws `unavailable` without a majority. */
  open(name: string): Promise<void>;
  /** Unmounts a volume that is being removed. The caller holds the lock of the name. */
  close(name: string): Promise<void>;
  /** Ends the mount of a volume that this node has lost. Throws `unavailable` while a move may still bring it back. */
  vacate(name: string): Promise<void>;
  /** Converts a reserved, unused volume to a plain directory. It is mirrored again when the reservation ends. */
  flatten(name: string): Promise<void>;
  status(name: string): MirrorStatus;
}
