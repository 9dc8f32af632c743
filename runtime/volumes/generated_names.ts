/**
 * The names of volumes to which the user has given none. Each is stored and shown as it is.
 *
 * | volume | name |
 * |---|---|
 * | anonymous in a Compose file | `shop.db..var.lib.mysql` |
 * | declared by the image of replica 1 | `shop.db..var.lib.mysql--1` |
 * | declared by the image of another workload | `0123456789ab.var.lib.mysql--anonymous` |
 * | the project's `./data/db` | `shop.data.db` |
 * | a node's `/srv/db` | `shop.srv.db--node` |
 *
 * Different mounts get different names, because {@linkcode namePart} is reversible and never yields `.` or `--`. The application
 * always stands whole at the start, so that no choice of services and paths leads to the volume of another. The kind stands at the
 * end, so that a copy such as `NAME-old` is an ordinary volume.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { MAX_GENERATED_LENGTH, shortNodeId } from "./names.ts";

const ANONYMOUS = /^[0-9a-f]{12}\..+--anonymous$/;
/** Captures `APP.SERVICE`, and the number or node of the slot. */
const OF_SLOT = /^([a-z0-9-]+\.[\w-]+)\.\..+--([a-z0-9]{1,8})$/;
/** Maximum length of `APP.SERVICE`, characters. It has room for the longest application, and leaves room for a path and a slot. */
const MAX_SERVICE_LENGTH = 78;
/** Number of hexadecimal digits that stand for the end of a name that is too long. */
const DIGEST_LENGTH = 10;
/** What a name cannot have, a `_` that would read as an escape, and a `-` that would read as the start of a kind or a time. */
const ESCAPED = /[^\w-]|_(?![A-Za-z0-9])|_(?=[0-9A-F]{2})|-(?=-|\d{8}-\d{6})/gu;

interface OfService {
  application: string;
  service: string;
}

/** Returns the name of the volume that a Compose file mounts at the absolute path `target` without naming one. */
export function serviceVolumeName(service: OfService, target: string): string {
  return fitted(`${serviceStem(service)}..${pathParts(target)}`);
}

/**
 * Returns the id of a replica's slot, its position within the service, such as `shop.db/1`. The `slot` of a global service is the id
 * of its node. A replacement gets the slot of the replica that it replaces, and thus its volumes.
 */
export function slotId({ slot, ...service }: OfService & { slot: number | string }): string {
  return `${serviceStem(service)}/${typeof slot === "string" ? shortNodeId(slot) : slot}`;
}

/** Returns the name of a slot's volume for an absolute path that the image declares as a volume. */
export function slotVolumeName(slotId: string, target: string): string {
  const [stem, slot] = slotId.split("/");
  return fitted(`${stem}..${pathParts(target)}`, `--${slot}`);
}

/** Returns the slot id of a {@linkcode slotVolumeName}; undefined for other names, also for data that was set aside. */
export function slotOfVolume(name: string): string | undefined {
  return OF_SLOT.exec(name)?.slice(1).join("/");
}

/** Reports whether a name is a {@linkcode slotVolumeName} of this service. */
export function isSlotVolumeOf(service: OfService, name: string): boolean {
  return OF_SLOT.exec(name)?.[1] === serviceStem(service);
}

/** Reports whether a name is a {@linkcode serviceVolumeName} or a {@linkcode slotVolumeName} of this service. */
export function isOfService(service: OfService, name: string): boolean {
  return name.startsWith(`${serviceStem(service)}..`);
}

/** Reports whether a name is a {@linkcode slotVolumeName}. */
export function isOfSlot(name: string): boolean {
  return OF_SLOT.test(name);
}

/** Returns the name of the volume for an absolute path that the image declares, if the workload is no replica. */
export function anonymousName(workloadId: string, target: string): string {
  return fitted(`${workloadId}.${pathParts(target)}`, "--anonymous");
}

/** Reports whether a name is an {@linkcode anonymousName}. Such a volume belongs to its workload. */
export function isAnonymous(name: string): boolean {
  return ANONYMOUS.test(name);
}

/** Returns the name of the volume for a normalized path relative to the project's folder, which itself is the empty path. */
export function projectVolumeName(application: string, path: string): string {
  return fitted(`${application}.${pathParts(path) || "project--folder"}`);
}

/** Returns the name of the volume for an absolute path of a node. `count` numbers those of one path, from 1. */
export function nodeVolumeName(
  application: string,
  { path, count }: { path: string; count: number },
): string {
  return fitted(`${application}.${pathParts(path)}`, `--node${count > 1 ? count : ""}`);
}

/** Reports whether a name is a {@linkcode nodeVolumeName}, or that of a copy, such as the data that a restore has replaced. */
export function isOfCoveredFolder(name: string): boolean {
  return /^[a-z0-9-]+\..+--node\d*($|[.-])/.test(name);
}

/** Returns the name of a file or service as a part of a volume's name: `__` stands for a dot, and `_XX` for any other byte of UTF-8. */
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
  const end = `--${createHash("sha256").update(text).digest("hex").slice(0, DIGEST_LENGTH)}`;
  return text.slice(0, maxLength - end.length) + end;
}
