import type { Mount, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerMount } from "../../runtime/engine.ts";
import { MIN_COPY_BYTES } from "../../runtime/mirror/contract.ts";
import { isVolumeName, MAX_MOUNTS, targetProblem, VOLUME_NAME_RULE } from "../../runtime/volumes/names.ts";
import { invalid } from "./invalid.ts";

/** Maximum number of copies that a volume can be set to have. */
export const MAX_COPIES = 3;
/** Maximum size of a mirrored volume. A file on ext4 must be smaller than twice that. */
export const MAX_VOLUME_BYTES = 8 * 2 ** 40;
/** Description of valid sizes, for error messages. */
export const VOLUME_SIZE_RULE = `a volume has a size of ${MIN_COPY_BYTES / 2 ** 20} MiB to ${
  MAX_VOLUME_BYTES / 2 ** 40
} TiB`;

/** Fields of a mount in a spawn request. */
export type MountFields = Pick<Mount, "type" | "source" | "target" | "readOnly" | "sizeBytes" | "pinned">;

/** Validates the mounts of a spawn request. Throws an Error with the reason. */
export function parseMounts(mounts: readonly MountFields[]): ContainerMount[] {
  if (mounts.length > MAX_MOUNTS) throw new Error(`at most ${MAX_MOUNTS} mounts`);
  const targets = new Set<string>();
  return mounts.map(({ type, source, target, readOnly: isReadOnly, sizeBytes, pinned }) => {
    const problem = targetProblem(target);
    if (problem !== undefined) throw new Error(`nothing can be mounted at "${target}": ${problem}`);
    if (targets.has(target)) throw new Error(`"${target}" is listed twice`);
    targets.add(target);
    if (type === "bind" && sizeBytes !== 0n) throw new Error("only a tmpfs or a volume has a size");
    if (type !== "bind" && pinned !== undefined) throw new Error("only a bind mount has the option pinned");
    switch (type) {
      case "volume":
        if (!isVolumeName(source)) throw new Error(`"${source}" is no name of a volume: ${VOLUME_NAME_RULE}`);
        if (!isVolumeSize(sizeBytes)) throw new Error(VOLUME_SIZE_RULE);
        return {
          type,
          name: source,
          target,
          isReadOnly,
          ...(sizeBytes !== 0n && { sizeBytes: Number(sizeBytes) }),
        };
      case "bind":
        if (!source.startsWith("/") || /\p{Cc}/u.test(source)) {
          throw new Error(`"${source}" is no absolute path`);
        }
        return { type, source, target, isReadOnly };
      case "tmpfs":
        if (source !== "") throw new Error("a tmpfs has no source");
        if (sizeBytes > BigInt(Number.MAX_SAFE_INTEGER)) throw new Error("the size of a tmpfs is too large");
        return { type, target, isReadOnly, ...(sizeBytes !== 0n && { sizeBytes: Number(sizeBytes) }) };
      default:
        throw new Error(`the type "${type}" is none of volume, bind and tmpfs`);
    }
  });
}

/** Returns the names of the volumes among these mounts. */
export function volumeNames(mounts: readonly ContainerMount[]): string[] {
  return [...new Set(mounts.flatMap((mount) => mount.type === "volume" ? mount.name : []))];
}

/** Returns the names of the volumes that a request mounts, without those that its image declares. */
export function requestedVolumes({ mounts }: Pick<VmSpawnRequest, "mounts">): string[] {
  return [...new Set(mounts.flatMap(({ type, source }) => type === "volume" ? source : []))];
}

/** Throws `invalid` if a secret or another file of a request cannot be mounted at this path. */
export function checkFileTarget(target: string): void {
  const problem = targetProblem(target);
  if (problem !== undefined) throw invalid("files", target, problem);
}

/** Throws `invalid` for a number of copies that no volume can have. Zero stands for none given. */
export function checkCopies(copies: number): void {
  if (copies > MAX_COPIES) throw invalid("copies", String(copies), `a volume has 1 to ${MAX_COPIES}`);
}

/** Throws `invalid` for a size that no volume can have. Zero stands for none given. */
export function checkVolumeSize(bytes: bigint): void {
  if (!isVolumeSize(bytes)) throw invalid("size", String(bytes), VOLUME_SIZE_RULE);
}

/** Reports whether a volume can have this size. Zero stands for none given. */
export function isVolumeSize(bytes: bigint): boolean {
  return bytes === 0n || (bytes >= MIN_COPY_BYTES && bytes <= MAX_VOLUME_BYTES);
}
