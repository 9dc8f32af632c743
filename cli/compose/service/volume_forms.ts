import { printable } from "../../output/printable.ts";
import { parseBytes } from "../../parse/values.ts";
import { booleanOf, entryOf, invalid, parsedBy, requiredEntry, textOf, type Value } from "../value.ts";
import type { VolumeEntry } from "./volume_entry.ts";
import { splitVolume, targetOf } from "../volume_syntax.ts";

/** Ignored options of the short volume syntax: SELinux labels, consistency, bind propagation, `nocopy` and `U`. */
const SHARING_OPTIONS = [
  "z",
  "Z",
  "cached",
  "delegated",
  "consistent",
  "rprivate",
  "private",
  "rslave",
  "rshared",
  "nocopy",
  "U",
];

/** Parses an item of a service's `volumes`, in its short or long form. */
export function volumeEntry(item: Value): VolumeEntry {
  return item.kind === "mapping" ? longForm(item) : shortForm(item);
}

function shortForm(item: Value): VolumeEntry {
  const { source, options } = splitVolume(item);
  const other = options.find((option) => !["ro", "rw", ...SHARING_OPTIONS].includes(option));
  if (other !== undefined) throw invalid(item, `"${printable(other)}" is no option of a volume, such as ro`);
  return {
    item,
    type: source !== undefined && /^[./~]/.test(source) ? "bind" : "volume",
    ...(source !== undefined && { source }),
    target: targetOf(item),
    isReadOnly: options.includes("ro"),
    sizeBytes: 0,
  };
}

function longForm(item: Value): VolumeEntry {
  const source = entryOf(item, "source");
  const readOnly = entryOf(item, "read_only");
  const size = entryOf(entryOf(item, "tmpfs"), "size");
  const subpath = entryOf(entryOf(item, "volume"), "subpath");
  if (subpath !== undefined) throw invalid(subpath, "a part of a volume cannot be mounted");
  return {
    item,
    type: textOf(requiredEntry(item, "type")),
    ...(source !== undefined && { source: textOf(source) }),
    target: targetOf(item),
    isReadOnly: readOnly !== undefined && booleanOf(readOnly),
    sizeBytes: size === undefined ? 0 : parsedBy(size, parseBytes),
  };
}

/**
 * Returns the host folder of a volume that is defined as a bind mount: `driver_opts: {type: none, o: bind, device: /path}`. Returns
 * undefined for other volumes.
 */
export function boundFolder(definition: Value | undefined): string | undefined {
  const options = entryOf(definition, "driver_opts");
  const mode = entryOf(options, "o");
  const device = entryOf(options, "device");
  if (mode === undefined || device === undefined || !textOf(mode).split(",").includes("bind")) {
    return undefined;
  }
  return textOf(device);
}
