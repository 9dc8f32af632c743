import { posix } from "node:path";
import {
  isVolumeSize,
  MAX_COPIES,
  type MountFields,
  parseMounts,
  VOLUME_SIZE_RULE,
} from "../../agent/spec/mounts.ts";
import { printable } from "../output/mod.ts";
import { parseBytes, parseInteger, parsePair, serviceNameOf } from "./values.ts";

const NONE: MountFields = { type: "volume", source: "", target: "", readOnly: false, sizeBytes: 0n };

/** Options of the short syntax that change nothing here: SELinux labels, the consistency of Docker Desktop, and Podman's `U`. */
const IGNORED_OPTIONS = ["", "rw", "z", "Z", "cached", "delegated", "consistent", "U"];
const PROPAGATION = /^r?(private|slave|shared)$/;

/**
 * Parses a value of `--volume`: `NAME:/path[:OPTION,…]`, or the same with a host path in place of the name. A
 * relative host path is not resolved.
 */
export function parseVolume(text: string): MountFields & { copies?: number; minCopies?: number } {
  const [source, target = "", options = "", ...more] = text.split(":");
  if (source.startsWith("~")) {
    throw new Error(`"${printable(source)}" is neither a volume nor an absolute path of the node`);
  }
  if (more.length > 0 || target === "") {
    throw new Error(`"${printable(text)}" is not NAME:/path or NAME:/path:ro`);
  }
  const bind = /^[./]/.test(source) && { type: "bind" as const, createSource: true };
  const { own = [], others = [] } = Object.groupBy(
    options.split(","),
    (each) => !bind && /^((copies|min_copies|size)=|snapshots=true$)/.test(each) ? "own" : "others",
  );
  const { copies, min_copies: minCopies, size, snapshots } = Object.fromEntries(own.map(parsePair));
  const sizeBytes = size === undefined ? 0n : parseVolumeSize(size);
  const mount = checked({
    ...NONE,
    ...bind,
    source: bind ? posix.resolve("/", source) : source,
    target,
    sizeBytes,
    ...parseVolumeOptions(others),
  });
  return {
    ...mount,
    source,
    ...(snapshots !== undefined && { snapshots: true }),
    ...(copies !== undefined && { copies: parseCopies(copies) }),
    ...(minCopies !== undefined && { minCopies: parseCopies(minCopies) }),
  };
}

/** Parses a number of copies of a volume. */
export function parseCopies(text: string): number {
  return parseInteger(text, 1, MAX_COPIES);
}

/** Parses the size of a mirrored volume. Returns bytes. */
export function parseVolumeSize(text: string): bigint {
  const bytes = BigInt(parseBytes(text));
  if (!isVolumeSize(bytes)) throw new Error(VOLUME_SIZE_RULE);
  return bytes;
}

/** Parses the options after the target in the short syntax of a volume. */
export function parseVolumeOptions(
  options: readonly string[],
): Pick<MountFields, "readOnly" | "noCopy" | "propagation"> {
  const other = options.find((each) =>
    !["ro", "nocopy", ...IGNORED_OPTIONS].includes(each) && !PROPAGATION.test(each)
  );
  if (other !== undefined) throw new Error(`"${printable(other)}" is not a volume option such as ro`);
  const propagation = options.findLast((each) => PROPAGATION.test(each));
  return {
    readOnly: options.includes("ro"),
    ...options.includes("nocopy") && { noCopy: true },
    ...propagation && { propagation: parsePropagation(propagation) },
  };
}

/**
 * Parses the propagation mode of a bind mount. The result is always the recursive variant, and empty for the
 * default `rprivate`.
 */
export function parsePropagation(text: string): string {
  const [, kind] = PROPAGATION.exec(text) ?? [];
  if (kind === undefined) throw new Error(`"${printable(text)}" is not one of rprivate, rslave and rshared`);
  return kind === "private" ? "" : `r${kind}`;
}

/** Parses a value of `--tmpfs`: `/path[:OPTION,…]`, with the options of mount(8). */
export function parseTmpfs(text: string): MountFields {
  const [path, options = "", ...more] = text.split(":");
  if (more.length > 0) throw new Error("it must be /path or /path:size=SIZE");
  const mount = {
    ...NONE,
    type: "tmpfs" as const,
    target: path.replace(/(.)\/+$/, "$1"),
    tmpfsOptions: [] as string[],
  };
  for (const option of options.split(",")) {
    const [, size] = /^size=(.*[^%])$/.exec(option) ?? [];
    if (size !== undefined) mount.sizeBytes = BigInt(parseBytes(size));
    else if (option === "ro" || option === "rw") mount.readOnly = option === "ro";
    else if (!["", "defaults"].includes(option)) mount.tmpfsOptions.push(option);
  }
  return checked(mount);
}

/** Parses a value of `--mount` as Docker does: `type=TYPE,source=PATH,target=PATH[,readonly][,pinned=false][,size=BYTES]`. */
export function parseMount(text: string): MountFields {
  const mount = { ...NONE };
  for (const part of text.split(",")) {
    const [key] = part.split("=", 1);
    const value = part.slice(key.length + 1);
    switch (key) {
      case "type":
        mount.type = value as MountFields["type"]; // `checked` rejects other types.
        break;
      case "source":
      case "src":
        mount.source = value;
        break;
      case "target":
      case "dst":
      case "destination":
        mount.target = value;
        break;
      case "readonly":
      case "ro":
        mount.readOnly = parseSwitch(key, value);
        break;
      case "pinned":
        mount.pinned = parseSwitch(key, value);
        break;
      case "size":
      case "tmpfs-size":
        mount.sizeBytes = BigInt(parseBytes(value));
        break;
      case "tmpfs-mode":
        mount.tmpfsOptions = [`mode=${value}`];
        break;
      case "volume-subpath":
        mount.subpath = value;
        break;
      case "volume-nocopy":
        mount.noCopy = parseSwitch(key, value);
        break;
      case "bind-propagation":
        mount.propagation = parsePropagation(value);
        break;
      default:
        throw new Error(
          `"${
            printable(key)
          }" is not one of type, source, target, readonly, pinned, size, tmpfs-mode, volume-subpath, volume-nocopy and bind-propagation`,
        );
    }
  }
  return checked(mount);
}

function parseSwitch(key: string, value: string): boolean {
  if (!["", "true", "1", "false", "0"].includes(value)) throw new Error(`${key} must be true or false`);
  return !["false", "0"].includes(value);
}

function checked(mount: MountFields): MountFields {
  parseMounts([mount]);
  return mount;
}

/** A value of `--mount-data`: whether a mount keeps its current source or switches to the new one. */
export interface MountData {
  service: string;
  target: string;
  keeps: boolean;
}

/** Parses `SERVICE:PATH=keep` or `SERVICE:PATH=switch`, with a path in the container. */
export function parseMountData(text: string): MountData {
  const [, service, target, choice] = /^([^:]+):(\/.+?)\/?=(keep|switch)$/.exec(text) ?? [];
  if (choice === undefined) {
    throw new Error(`"${printable(text)}" is not SERVICE:PATH=keep or SERVICE:PATH=switch`);
  }
  return { service: serviceNameOf(service), target, keeps: choice === "keep" };
}
