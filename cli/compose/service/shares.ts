/** Volumes that are NFS or CIFS shares, which Docker's local driver defines with `type`, `device` and `o`. */

import { posix } from "node:path";
import { create } from "@bufbuild/protobuf";
import {
  ContentFileSchema,
  type ExternalShare,
  type Mount,
  type VmSpawnRequest,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  addressBelow,
  formatShareAddress,
  parseShareAddress,
} from "../../../runtime/volumes/share_address.ts";
import type { Contents } from "../contents.ts";
import { invalid, type Value } from "../value.ts";
import type { ServiceDraft } from "../service_draft.ts";
import { addMount, type VolumeEntry } from "./volume_entry.ts";

/** The options of a volume of Docker's local driver. */
export type DriverOptions = Partial<Record<"type" | "device" | "o", string>>;

/** A share's address, and the record with its mount options. */
type Share = Pick<ExternalShare, "source" | "readOnly" | "optionsRecord">;

/** The note for the user that a service which mounts a network share runs without a user namespace. */
export const WITHOUT_USER_NAMESPACE =
  "to keep the owners of the share's files, the service runs without a user namespace, as in Docker: " +
  "its root is root on the node (userns_mode: host)";

/** Adds the mount of a share that the Compose file defines. `definition` is the volume's top-level definition. */
export function mountShare(
  entry: VolumeEntry,
  { draft, definition, options }: { draft: ServiceDraft; definition: Value; options: DriverOptions },
): void {
  const { template, project: { contents, notes } } = draft;
  try {
    parseShareAddress(shareSource(options));
  } catch (cause) {
    const example = options.type!.startsWith("nfs")
      ? 'device: ":/export" and o: "addr=10.0.0.5"'
      : "device: //10.0.0.5/media";
    throw invalid(definition, `it names no valid server; give it driver_opts such as ${example}`, { cause });
  }
  if (/(^|,)cred(entials)?=/.test(options.o ?? "")) {
    notes.warning(definition, 'credentials= has no effect, as in Docker; put username= and password= in "o"');
  }
  addMount(draft, entry, { type: "volume", ...entry.volume });
  convertToShare(template.mounts.at(-1)!, { share: defineShare(options, contents), template });
  notes.exposure(entry.item, WITHOUT_USER_NAMESPACE);
}

/** Adds a share's mount options to an application's file contents, which the cluster encrypts like secrets. */
export function defineShare(options: DriverOptions, contents: Contents): Share {
  const { o = "" } = options;
  const target = { path: "", access: { uid: 0, gid: 0, mode: 0 }, isDirectory: false };
  const { record } = contents.add(new TextEncoder().encode(o), target);
  return { source: shareSource(options), readOnly: o.split(",").includes("ro"), optionsRecord: record };
}

/** Changes a volume mount in a service's `template` to a mount of a network share (NFS or CIFS). */
export function convertToShare(
  mount: Mount,
  { share, template }: { share: Share; template: VmSpawnRequest },
): void {
  mount.type = "share";
  // Make the subpath a part of the share's address, so that the file server resolves it. If this node
  // resolved it, a symbolic link in the subpath could lead out of the share.
  mount.source = addressBelow(share.source, mount.subpath);
  mount.subpath = "";
  mount.readOnly ||= share.readOnly;
  template.files.push(create(ContentFileSchema, { record: share.optionsRecord, target: mount.target }));
  // Run the service without a user namespace. A user namespace needs ID-mapped mounts, which network file
  // systems do not support.
  template.userns = "host";
}

/** Returns the address of a share. As in the kernel, `addr=` overrides the device's host. */
export function shareSource({ type = "", device = "", o = "" }: DriverOptions): string {
  const [, deviceHost = "", path = device] = type.startsWith("nfs")
    ? /^(\[.*\]|[^:/]*):(.*)$/.exec(device) ?? []
    : /^\/\/([^/]*)(.*)$/.exec(device.replaceAll("\\", "/")) ?? [];
  const given = o.split(",").findLast((option) => /^\s*(addr|ip)=/.test(option))?.split("=")[1].trim();
  const host = (given || deviceHost).replace(/^\[(.*)\]$/, "$1");
  return formatShareAddress({ type, host, path: posix.resolve("/", path) });
}
