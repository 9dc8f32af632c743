import {
  isVolumeSize,
  MAX_COPIES,
  type MountFields,
  parseMounts,
  VOLUME_SIZE_RULE,
} from "../../agent/spec/mounts.ts";
import { printable } from "../output/mod.ts";
import { parseBytes, parseInteger } from "./values.ts";

const NONE: MountFields = { type: "volume", source: "", target: "", readOnly: false, sizeBytes: 0n };

/** Parses a value of `--volume`: `NAME:/path[:OPTIONS]`, with `ro`, `rw`, `copies=N` and `size=BYTES` between commas. */
export function parseVolume(text: string): MountFields & { copies?: number } {
  const [source, target = "", mode = "rw", ...more] = text.split(":");
  if (/^[./~]/.test(source)) {
    throw new Error(
      `"${printable(source)}" is a directory, which --mount type=bind,source=…,target=… mounts`,
    );
  }
  const options = mode.split(",");
  if (
    !options.every((option) => /^(r[ow]$|copies=|size=)/.test(option)) || more.length > 0 || target === ""
  ) {
    throw new Error(`"${printable(text)}" is not NAME:/path or NAME:/path:ro,copies=N,size=BYTES`);
  }
  const [copies, size] = ["copies=", "size="].map((key) =>
    options.findLast((each) => each.startsWith(key))?.slice(key.length)
  );
  const sizeBytes = size === undefined ? 0n : parseVolumeSize(size);
  const mount = checked({ ...NONE, source, target, readOnly: options.includes("ro"), sizeBytes });
  return copies === undefined ? mount : { ...mount, copies: parseCopies(copies) };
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

/** Parses a value of `--mount` as Docker does: `type=TYPE,source=PATH,target=PATH[,readonly][,pinned=false][,size=BYTES]`. */
export function parseMount(text: string): MountFields {
  const mount = { ...NONE };
  for (const part of text.split(",")) {
    const [key] = part.split("=", 1);
    const value = part.slice(key.length + 1);
    switch (key) {
      case "type":
        mount.type = value;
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
      default:
        throw new Error(`"${printable(key)}" is none of type, source, target, readonly, pinned and size`);
    }
  }
  return checked(mount);
}

function parseSwitch(key: string, value: string): boolean {
  if (!["", "true", "1", "false", "0"].includes(value)) throw new Error(`${key} is true or false`);
  return !["false", "0"].includes(value);
}

function checked(mount: MountFields): MountFields {
  parseMounts([mount]);
  return mount;
}
