/** Volumes that are NFS or CIFS shares, which Docker's local driver defines with `type`, `device` and `o`. */

import { posix } from "node:path";
import { formatShareAddress, parseShareAddress } from "../../../runtime/volumes/share_address.ts";
import { invalid, type Value } from "../value.ts";
import type { ServiceDraft } from "./service_draft.ts";
import { addMount, type VolumeEntry } from "./volume_entry.ts";

/** The options of a volume of Docker's local driver. */
export type DriverOptions = Partial<Record<"type" | "device" | "o", string>>;

/**
 * Adds the mount of an NFS or CIFS share. The mount options can contain a password, so they are sent
 * separately, as an encrypted file with the same target path as the mount. `definition` is the volume's
 * top-level definition.
 */
export function mountShare(
  entry: VolumeEntry,
  { draft, definition, options }: { draft: ServiceDraft; definition: Value; options: DriverOptions },
): void {
  const { template, project } = draft;
  const { o = "" } = options;
  const source = shareSource(options, entry.volume.subpath);
  try {
    parseShareAddress(source);
  } catch (cause) {
    const example = options.type!.startsWith("nfs")
      ? 'device: ":/export" and o: "addr=10.0.0.5"'
      : "device: //10.0.0.5/media";
    throw invalid(definition, `it names no valid server; give it driver_opts such as ${example}`, { cause });
  }
  addMount(draft, entry, {
    type: "share",
    source,
    readOnly: o.split(",").includes("ro"),
    noCopy: entry.volume.noCopy,
  });
  const file = { path: entry.target, access: { uid: 0, gid: 0, mode: 0o400 }, isDirectory: false };
  template.files.push(project.contents.add(new TextEncoder().encode(o), file));
  if (/(^|,)cred(entials)?=/.test(o)) {
    project.notes.warning(
      definition,
      'credentials= has no effect, as in Docker; put username= and password= in "o"',
    );
  }
  // Run the service without a user namespace, because network file systems do not support the ID-mapped
  // mounts that it would need.
  template.userns = "host";
  project.notes.exposure(
    entry.item,
    "to keep the owners of the share's files, the service runs without a user namespace, as in Docker: " +
      "its root is root on the node (userns_mode: host)",
  );
}

/** Returns the address of a share, or of a directory in it. As in the kernel, `addr=` overrides the device's host. */
export function shareSource({ type = "", device = "", o = "" }: DriverOptions, subpath = ""): string {
  const [, deviceHost = "", path = device] = type.startsWith("nfs")
    ? /^(\[.*\]|[^:/]*):(.*)$/.exec(device) ?? []
    : /^\/\/([^/]*)(.*)$/.exec(device.replaceAll("\\", "/")) ?? [];
  const given = o.split(",").findLast((option) => /^\s*(addr|ip)=/.test(option))?.split("=")[1].trim();
  const host = (given || deviceHost).replace(/^\[(.*)\]$/, "$1");
  return formatShareAddress({ type, host, path: posix.resolve("/", path, subpath) });
}
