import type { Mount, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerMount, ContainerSpec } from "../../runtime/engine.ts";
import { isWithin } from "../../runtime/lib/paths.ts";
import { MIN_COPY_BYTES } from "../../runtime/mirror/contract.ts";
import { isOfSlot } from "../../runtime/volumes/generated_names.ts";
import {
  isPublicPath,
  isSystemPath,
  isVolumeName,
  MAX_MOUNTS,
  targetProblem,
  VOLUME_NAME_RULE,
} from "../../runtime/volumes/names.ts";
import { parseShareAddress } from "../../runtime/volumes/share_address.ts";
import { invalid } from "./invalid.ts";
import type { Containment } from "../../runtime/volumes/node_paths.ts";
import { isVm } from "./vm.ts";
import { senderOf } from "./mounted_images.ts";

export { isPublicPath, isSystemPath, isWithin };

/** Maximum number of copies that a volume can be set to have. */
export const MAX_COPIES = 3;
/**
 * Maximum size of a mirrored volume, in bytes. Its disk image is a file, and ext4 limits files to twice this
 * size.
 */
export const MAX_VOLUME_BYTES = 8 * 2 ** 40;
/** Description of valid sizes, for error messages. */
export const VOLUME_SIZE_RULE = `a volume has a size of ${MIN_COPY_BYTES / 2 ** 20} MiB to ${
  MAX_VOLUME_BYTES / 2 ** 40
} TiB`;

/** Fields of a mount in a spawn request. */
export type MountFields =
  & Pick<Mount, "type" | "source" | "target" | "readOnly" | "sizeBytes">
  & Partial<
    Pick<
      Mount,
      | "pinned"
      | "subpath"
      | "awaitsSubpath"
      | "noCopy"
      | "createSource"
      | "propagation"
      | "tmpfsOptions"
      | "snapshots"
    >
  >;

/** Options of a tmpfs besides `ro`. */
const TMPFS_OPTION =
  /^((no)?(exec|suid|dev|atime|diratime|relatime|strictatime)|a?sync|mode=0?[0-7]{1,4}|[ug]id=\d{1,10}|size=(\d{1,3}%|\d{1,15})|nr_(inodes|blocks)=\d{1,10}[kmg]?)$/;

/** Validates the mounts of a spawn request. Throws an Error with the reason. */
export function parseMounts(mounts: readonly MountFields[]): ContainerMount[] {
  if (mounts.length > MAX_MOUNTS) throw new Error(`at most ${MAX_MOUNTS} mounts`);
  const targets = new Set<string>();
  return mounts.map((mount) => {
    const { type, source, target } = mount;
    const problem = targetProblem(target, type === "bind" ? source : undefined);
    if (problem !== undefined) throw new Error(`nothing can be mounted at "${target}": ${problem}`);
    if (targets.has(target)) throw new Error(`"${target}" is listed twice`);
    targets.add(target);
    if (type !== "tmpfs" && type !== "volume" && mount.tmpfsOptions?.length) {
      throw new Error("only a tmpfs has a mode");
    }
    if (type === "bind" && mount.sizeBytes !== 0n) throw new Error("only a tmpfs or a volume has a size");
    if (type !== "volume" && mount.snapshots) throw new Error("only a volume has snapshots");
    if (type !== "bind" && type !== "share" && mount.pinned !== undefined) {
      throw new Error("only a bind mount or a share has the option pinned");
    }
    if (type !== "bind" && (mount.propagation || mount.createSource)) {
      throw new Error("only a bind mount has a propagation, or creates its source");
    }
    if (type !== "volume" && (mount.subpath || (mount.noCopy && type !== "share"))) {
      throw new Error("only a volume has the options subpath and nocopy");
    }
    if (type === "image" && senderOf(source) !== undefined) return imageMount(mount);
    switch (type) {
      case "volume":
        return volumeMount(mount);
      case "bind":
        return bindMount(mount);
      case "share":
        return shareMount(mount);
      case "docker-socket":
        if (source !== "") throw new Error("Docker's socket has no source");
        return { type, target, isReadOnly: true };
      case "tmpfs":
        return tmpfsMount(mount);
      default:
        throw new Error(`unknown type "${type}"; use volume, bind or tmpfs`);
    }
  });
}

function volumeMount(
  { source: name, target, readOnly, subpath, awaitsSubpath, noCopy, sizeBytes, snapshots, tmpfsOptions }:
    MountFields,
): ContainerMount {
  if (tmpfsOptions?.length && subpath) throw new Error("a tmpfs volume has no subpath; mount all of it");
  if (!isVolumeName(name)) throw new Error(`"${name}" is not a valid volume name: ${VOLUME_NAME_RULE}`);
  if (!isVolumeSize(sizeBytes)) throw new Error(VOLUME_SIZE_RULE);
  if (subpath && targetProblem(`/volume/${subpath}`) !== undefined) {
    throw new Error(`the subpath "${subpath}" must be a normalized relative path within the volume`);
  }
  return {
    type: "volume",
    name,
    target,
    isReadOnly: readOnly,
    ...sizeBytes !== 0n && { sizeBytes: Number(sizeBytes) },
    ...snapshots && { hasSnapshots: true },
    ...subpath && { subpath },
    ...awaitsSubpath && { awaitsSubpath },
    ...noCopy && { isNoCopy: true },
    ...tmpfsOptions?.length && { tmpfsOptions: parseTmpfsOptions(tmpfsOptions) },
  };
}

function bindMount(
  { source, target, readOnly, createSource, propagation = "" }: MountFields,
): ContainerMount {
  if (!source.startsWith("/") || /\p{Cc}/u.test(source)) {
    throw new Error(`"${source}" is not an absolute path`);
  }
  if (propagation !== "" && propagation !== "rslave" && propagation !== "rshared") {
    throw new Error(`unknown propagation "${propagation}"; use rprivate, rslave or rshared`);
  }
  return {
    type: "bind",
    source,
    target,
    isReadOnly: readOnly || isPublicPath(source),
    ...createSource && { createsSource: true },
    ...propagation && { propagation },
  };
}

function shareMount({ source, target, readOnly, noCopy }: MountFields): ContainerMount {
  parseShareAddress(source);
  return { type: "share", source, target, isReadOnly: readOnly, ...noCopy && { isNoCopy: true } };
}

function imageMount({ source, target, readOnly }: MountFields): ContainerMount {
  const [image, digest] = source.split("@");
  if (digest === undefined || !readOnly) throw new Error("an image is mounted by its digest, and read-only");
  return { type: "image", image, digest, target, isReadOnly: true };
}

function parseTmpfsOptions(options: readonly string[]): string[] {
  const other = options.find((option) => !TMPFS_OPTION.test(option));
  if (other !== undefined) {
    throw new Error(`"${other}" is not a tmpfs option, such as exec, size=64m, mode=0750 or uid=1000`);
  }
  // Of conflicting options, such as `exec` and `noexec` or two modes, the last one wins.
  return [...new Map(options.map((option) => [option.replace(/^no|=.*/g, ""), option])).values()];
}

function tmpfsMount({ source, target, readOnly, sizeBytes, tmpfsOptions = [] }: MountFields): ContainerMount {
  if (source !== "") throw new Error("a tmpfs has no source");
  if (sizeBytes > BigInt(Number.MAX_SAFE_INTEGER)) throw new Error("the size of a tmpfs is too large");
  const options = parseTmpfsOptions(tmpfsOptions);
  return {
    type: "tmpfs",
    target,
    isReadOnly: readOnly,
    ...sizeBytes !== 0n && { sizeBytes: Number(sizeBytes) },
    ...options.length > 0 && { options },
  };
}

/**
 * Returns the isolation properties of a request that determine how its host directories may be mounted. This
 * is a prediction; the runtime decides again at each start.
 */
export function containmentOf(
  { runtime, security, hasHostUsers }: Pick<ContainerSpec, "runtime" | "security" | "hasHostUsers">,
): Containment {
  const hasUserNamespace = !hasHostUsers;
  if (isVm({ runtime })) return { hasUserNamespace, isVm: true };
  const canRemount = security?.capabilities?.includes("CAP_SYS_ADMIN");
  if (!["runc", "crun"].includes(runtime.name)) return { obstacle: canRemount ? "SYS_ADMIN" : "its runtime" };
  if (security?.isPrivileged || (canRemount && hasHostUsers)) return {};
  if (canRemount) return { hasUserNamespace, obstacle: "SYS_ADMIN" };
  return { hasUserNamespace, ...security?.seccomp === "unconfined" && { obstacle: "its seccomp profile" } };
}

/**
 * Whether a workload mounts a volume or host directory in which another workload could create a Unix socket.
 */
export function canShareSockets(mounts: readonly ContainerMount[]): boolean {
  return mounts.some((mount) =>
    mount.type === "volume" ? !isOfSlot(mount.name) : mount.type === "bind" && !isSystemPath(mount.source)
  );
}

/** Throws `invalid` if a workload mounts Docker's socket, but does not run on the node's kernel. */
export function checkDockerSocket({ runtime, mounts = [] }: Pick<ContainerSpec, "runtime" | "mounts">): void {
  const socket = mounts.find(({ type }) => type === "docker-socket");
  if (socket === undefined || ["runc", "crun"].includes(runtime.name)) return;
  const reason = `the runtime "${runtime.name}" cannot use Docker's socket, which is a socket of the node; ` +
    "use the default runtime, or connect over the network to a socket proxy in a container";
  throw invalid("mounts", socket.target, reason);
}

/** Returns the names of the volumes among these mounts. */
export function volumeNames(mounts: readonly ContainerMount[]): string[] {
  return [...new Set(mounts.flatMap((mount) => mount.type === "volume" ? mount.name : []))];
}

/**
 * Returns a workload's mounts without the volumes that it borrows as a scheduled job. It neither keeps others from
 * using those volumes, nor changes their settings.
 */
export function ownMounts(
  { mounts, job }: { mounts: readonly ContainerMount[]; job?: { borrowedVolumes?: readonly string[] } },
): ContainerMount[] {
  return mounts.filter((mount) => mount.type !== "volume" || !job?.borrowedVolumes?.includes(mount.name));
}

/** Returns the names of the volumes that a request mounts, excluding volumes that its image declares. */
export function requestedVolumes({ mounts }: Pick<VmSpawnRequest, "mounts">): string[] {
  return [...new Set(mounts.flatMap(({ type, source }) => type === "volume" ? source : []))];
}

/** Throws `invalid` if a secret or another file of a request cannot be mounted at this path. */
export function checkFileTarget(target: string): void {
  const problem = targetProblem(target);
  if (problem !== undefined) throw invalid("files", target, problem);
}

/** Throws `invalid` if the number of copies, or the minimum number, is out of range. Zero means unset. */
export function checkCopies(copies: number, minCopies = 0): void {
  if (copies > MAX_COPIES) throw invalid("copies", String(copies), `a volume has 1 to ${MAX_COPIES} copies`);
  if (minCopies > (copies || MAX_COPIES)) {
    throw invalid(
      "min_copies",
      String(minCopies),
      `min_copies must not exceed the number of copies, ${copies || MAX_COPIES}`,
    );
  }
}

/** Throws `invalid` if a volume size is out of range. Zero means unset. */
export function checkVolumeSize(bytes: bigint): void {
  if (!isVolumeSize(bytes)) throw invalid("size", String(bytes), VOLUME_SIZE_RULE);
}

/** Whether a volume can have this size. Zero means unset, and is valid. */
export function isVolumeSize(bytes: bigint): boolean {
  return bytes === 0n || (bytes >= MIN_COPY_BYTES && bytes <= MAX_VOLUME_BYTES);
}
