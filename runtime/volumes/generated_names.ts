/**
 * Generates the names of volumes that the user has not named. The names are stored and shown unchanged.
 *
 * | volume | name |
 * |---|---|
 * | anonymous in a Compose file | `shop.db..var.lib.mysql` |
 * | declared by the image of replica 1 | `shop.db..var.lib.mysql--1` |
 * | declared by the image of a standalone workload | `0123456789ab.var.lib.mysql--declared` |
 * | declared by the image of a job | `0123456789ab.var.lib.mysql--anonymous` |
 * | the project's `./data/db` | `shop.data.db` |
 * | a node's `/srv/db` | `shop.srv.db--node` |
 *
 * Different mounts get different names, because {@linkcode namePart} is reversible and never yields `.` or
 * `--`. A name always begins with the full application name, so that no choice of services and paths can
 * produce the name of another application's volume. The kind of volume is a suffix, so that a copy such as
 * `NAME-old` is an ordinary volume.
 *
 * @module
 */
import { sha256Hex } from "../lib/digests.ts";
import { MAX_GENERATED_LENGTH, shortNodeId } from "./names.ts";

const ANONYMOUS = /^[0-9a-f]{12}\..+--anonymous$/;
/** Matches the name of a volume that the image of a job or a standalone workload declares. Captures the workload's id. */
const OF_WORKLOAD = /^([0-9a-f]{12})\..+--(?:anonymous|declared)$/;
/**
 * Matches the name of a volume that an image declares and that belongs to one replica slot of a service, such
 * as `shop.db..var.lib.mysql--1`. Captures `APP.SERVICE`, and the slot's number or node id.
 */
const OF_SLOT = /^([a-z0-9-]+\.[\w-]+)\.\..+--([a-z0-9]{1,8})$/;
/**
 * Maximum length of `APP.SERVICE` in a volume's name, in characters. This fits the longest application name,
 * and leaves space for the mount path and the replica's slot number.
 */
const MAX_SERVICE_LENGTH = 78;
/** Number of hexadecimal digits of the hash that replaces the end of a name that is too long. */
const DIGEST_LENGTH = 10;
/**
 * Matches the characters to escape in a part of a volume's name. These are characters that are not allowed, a
 * `_` that would look like an escape, and a `-` that would look like the start of a suffix such as `--node`
 * or of a timestamp.
 */
const ESCAPED = /[^\w-]|_(?![A-Za-z0-9])|_(?=[0-9A-F]{2})|-(?=-|\d{8}-\d{6})/gu;

interface OfService {
  application: string;
  service: string;
}

/** Returns the name of the anonymous volume that a Compose file mounts at the absolute path `target`. */
export function serviceVolumeName(service: OfService, target: string): string {
  return fitted(`${serviceStem(service)}..${pathParts(target)}`);
}

/**
 * Returns the id of a replica's slot, such as `shop.db/1`. A slot is the replica's position within the
 * service; for a global service, it is the node's id. A new replica inherits the slot, and thus the volumes,
 * of the replica that it replaces.
 */
export function slotId({ slot, ...service }: OfService & { slot: number | string }): string {
  return `${serviceStem(service)}/${typeof slot === "string" ? shortNodeId(slot) : slot}`;
}

/**
 * Returns the name of the volume that a replica gets for a path that its image declares as a volume. `slotId`
 * identifies the replica's position in its service.
 */
export function slotVolumeName(slotId: string, target: string): string {
  const [stem, slot] = slotId.split("/");
  return fitted(`${stem}..${pathParts(target)}`, `--${slot}`);
}

/**
 * Returns the id of the replica slot that a volume belongs to, given a name from {@linkcode slotVolumeName}.
 * Returns undefined for other names, including the timestamped names under which a volume's old data is kept.
 */
export function slotOfVolume(name: string): string | undefined {
  return OF_SLOT.exec(name)?.slice(1).join("/");
}

/** Reports whether a name is a {@linkcode slotVolumeName} of this service. */
export function isSlotVolumeOf(service: OfService, name: string): boolean {
  return OF_SLOT.exec(name)?.[1] === serviceStem(service);
}

/**
 * Reports whether a volume name was generated for this service or for one of its replicas, by {@linkcode
 * serviceVolumeName} or {@linkcode slotVolumeName}.
 */
export function isOfService(service: OfService, name: string): boolean {
  return name.startsWith(`${serviceStem(service)}..`);
}

/**
 * Reports whether a volume's name has the form that is generated for a replica's own volumes; see {@linkcode
 * slotVolumeName}.
 */
export function isOfSlot(name: string): boolean {
  return OF_SLOT.test(name);
}

/** Returns the name of the volume for an absolute path that the image of a standalone workload declares. */
export function declaredName(workloadId: string, target: string): string {
  return fitted(`${workloadId}.${pathParts(target)}`, "--declared");
}

/**
 * Returns the id of the workload for which a {@linkcode declaredName} or an {@linkcode anonymousName} was
 * generated; undefined for other names.
 */
export function workloadOfVolume(name: string): string | undefined {
  return OF_WORKLOAD.exec(name)?.[1];
}

/**
 * Returns the name of the volume for an absolute path that the image of a job declares. Standalone workloads
 * from releases up to 0.5.0 have such volumes too.
 */
export function anonymousName(workloadId: string, target: string): string {
  return fitted(`${workloadId}.${pathParts(target)}`, "--anonymous");
}

/**
 * Reports whether a name is an {@linkcode anonymousName}. Such a volume belongs to its workload, and the cluster
 * has no register for it.
 */
export function isAnonymous(name: string): boolean {
  return ANONYMOUS.test(name);
}

/**
 * Returns the name of the volume for a normalized path relative to the project directory. The empty path
 * stands for the project directory itself.
 */
export function projectVolumeName(application: string, path: string): string {
  return fitted(`${application}.${pathParts(path) || "project--folder"}`);
}

/**
 * Returns the name of the volume for an absolute host path. `count` distinguishes several volumes for the
 * same path, and starts at 1.
 */
export function nodeVolumeName(
  application: string,
  { path, count }: { path: string; count: number },
): string {
  return fitted(`${application}.${pathParts(path)}`, `--node${count > 1 ? count : ""}`);
}

/**
 * Returns whether a name is a {@linkcode nodeVolumeName}, or is derived from one, such as the name of the
 * data that a restore has replaced.
 */
export function isOfManagedDirectory(name: string): boolean {
  return /^[a-z0-9-]+\..+--node\d*($|[.-])/.test(name);
}

/**
 * Escapes the name of a file or service for use in a volume's name. A dot becomes `__`, and other special
 * characters become `_XX` for each UTF-8 byte.
 */
export function namePart(text: string): string {
  return text.replace(ESCAPED, (character) => {
    if (character === ".") return "__";
    return new TextEncoder().encode(character).toHex().toUpperCase().replace(/../g, "_$&");
  });
}

function pathParts(path: string): string {
  return path.split("/").filter((name) => !["", "."].includes(name)).map((name) =>
    name === ".." ? "parent--folder" : namePart(name)
  )
    .join(".");
}

function serviceStem({ application, service }: OfService): string {
  return shortened(`${application}.${namePart(service)}`, MAX_SERVICE_LENGTH);
}

function fitted(stem: string, kind = ""): string {
  return shortened(stem, MAX_GENERATED_LENGTH - kind.length) + kind;
}

function shortened(text: string, maxLength: number): string {
  if (text.length <= maxLength) return text;
  const end = `--${sha256Hex(text).slice(0, DIGEST_LENGTH)}`;
  return text.slice(0, maxLength - end.length) + end;
}
