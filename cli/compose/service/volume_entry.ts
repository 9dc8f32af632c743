/** The syntax of a service's mounts: the short and long forms of `volumes`, and `tmpfs`. */

import { posix } from "node:path";
import { create } from "@bufbuild/protobuf";
import type { MountFields } from "../../../agent/spec/mounts.ts";
import { MountSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parsePropagation, parseTmpfs, parseVolumeOptions } from "../../parse/mounts.ts";
import { parseBytes } from "../../parse/values.ts";
import {
  booleanOf,
  entryOf,
  invalid,
  itemsOf,
  parsedBy,
  requiredEntry,
  textOf,
  type Value,
} from "../value.ts";
import { splitVolume, targetOf } from "../volume_syntax.ts";
import type { ServiceDraft } from "../service_draft.ts";

/** An entry of `volumes` in its long form. */
export interface VolumeEntry {
  /** Item of the Compose file that defines the mount. */
  item: Value;
  type: string;
  /** Name of the volume, or path of the mounted file or directory. Absent for an anonymous volume. */
  source?: string;
  target: string;
  isReadOnly: boolean;
  /**
   * The options of this mount that Hypercore ignores, although they would have an effect in Docker or Podman
   * on Linux.
   */
  ignored: readonly string[];
  /**
   * Value of `bind.recursive`, which Hypercore ignores. In Docker, it controls the file systems that are
   * mounted below the source.
   */
  recursive?: string;
  /** Options per mount type. Only the options that match `type` are used. */
  volume: Pick<MountFields, "subpath" | "noCopy">;
  bind: Pick<MountFields, "createSource" | "propagation">;
  tmpfs: Partial<Pick<MountFields, "sizeBytes" | "tmpfsOptions">>;
}

/** Parses an item of a service's `volumes`, in its short or long form. */
export function volumeEntry(item: Value): VolumeEntry {
  return item.kind === "mapping" ? longForm(item) : shortForm(item);
}

/** Adds a mount to the spawn request. */
export function addMount(
  { template }: ServiceDraft,
  { target, isReadOnly }: VolumeEntry,
  mount: Partial<MountFields> & { type: string },
): void {
  template.mounts.push(create(MountSchema, { ...mount, target, readOnly: isReadOnly || mount.readOnly }));
}

/** Adds the tmpfs mounts that a service defines in `tmpfs`, such as `/run:exec,size=64m`. */
export function readTmpfs(value: Value, { template }: ServiceDraft): void {
  for (const item of itemsOf(value)) template.mounts.push(create(MountSchema, parsedBy(item, parseTmpfs)));
}

function shortForm(item: Value): VolumeEntry {
  const { source, options } = splitVolume(item);
  const { readOnly, noCopy, propagation } = parsedBy(item, () => parseVolumeOptions(options));
  return {
    item,
    type: source !== undefined && /^[./~]/.test(source) ? "bind" : "volume",
    ...(source !== undefined && { source }),
    target: targetOf(item),
    isReadOnly: readOnly,
    ignored: options.filter((each) => ["z", "Z", "U"].includes(each)),
    volume: { noCopy },
    bind: { createSource: true, propagation },
    tmpfs: {},
  };
}

function longForm(item: Value): VolumeEntry {
  const read = <T>(path: string, parse: (value: Value) => T) => {
    const value = path.split(".").reduce<Value | undefined>((parent, key) => entryOf(parent, key), item);
    return value === undefined ? undefined : parse(value);
  };
  return {
    item,
    type: textOf(requiredEntry(item, "type")),
    source: read("source", textOf) || undefined,
    target: targetOf(item),
    isReadOnly: read("read_only", booleanOf) ?? false,
    ignored: ["bind.selinux", "bind.recursive", "volume.labels"].filter((path) => read(path, () => true)),
    recursive: read("bind.recursive", textOf),
    volume: { subpath: read("volume.subpath", subpathOf), noCopy: read("volume.nocopy", booleanOf) },
    bind: {
      createSource: read("bind.create_host_path", booleanOf) ?? true,
      propagation: read("bind.propagation", (value) => parsedBy(value, parsePropagation)),
    },
    tmpfs: {
      sizeBytes: read(
        "tmpfs.size",
        (value) => textOf(value) === "0" ? 0n : BigInt(parsedBy(value, parseBytes)),
      ),
      tmpfsOptions: read("tmpfs.mode", (value) => [`mode=${modeOf(value).toString(8)}`]),
    },
  };
}

function subpathOf(value: Value): string {
  const path = posix.normalize(textOf(value));
  if (/^(\/|\.\.(\/|$))/.test(path)) throw invalid(value, "it must be a relative path within the volume");
  return posix.resolve("/", path).slice(1);
}

/** Parses a file mode. As in Compose, a number without a leading zero is decimal, and a string is octal. */
function modeOf(value: Value): number {
  const isString = value.kind === "scalar" && typeof value.value === "string";
  const mode = Number(isString ? textOf(value).replace(/^(?=[0-7]+$)/, "0o") : textOf(value));
  if (Number.isInteger(mode) && mode >= 0 && mode <= 0o7777) return mode;
  throw invalid(value, "it must be permissions such as 0750");
}
