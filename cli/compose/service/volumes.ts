import { createHash } from "node:crypto";
import { relative, resolve } from "node:path";
import { create } from "@bufbuild/protobuf";
import { MountSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { printable } from "../../output/mod.ts";
import { parseBytes } from "../../parse/values.ts";
import { accessOf } from "../contents.ts";
import { MAX_CONTENT_BYTES } from "../limits.ts";
import { fileProblem, readBytes, statOf } from "../local_files.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  parsedBy,
  requiredEntry,
  textOf,
  type Value,
} from "../value.ts";
import { readVolumeCopies } from "../volume_copies.ts";
import { splitVolume, targetOf } from "../volume_syntax.ts";
import { externalName } from "./external.ts";
import type { Project, ServiceDraft } from "./service_draft.ts";

/** Options that every tmpfs has by default. They are ignored without a note. */
const USUAL_TMPFS_OPTIONS = ["rw", "noexec", "nosuid", "nodev", "mode=1777"];

/** Adds the mounts that a service defines in `volumes`. */
export async function readVolumes(value: Value, draft: ServiceDraft): Promise<void> {
  for (const item of itemsOf(value)) {
    const entry = volumeEntry(item);
    switch (entry.type) {
      case "tmpfs":
        addMount(draft, entry, { type: "tmpfs", source: "" });
        break;
      case "bind":
        await mountPath(entry, draft);
        break;
      case "volume":
        await mountVolume(entry, draft);
        break;
      default:
        throw invalid(item, `the type "${printable(entry.type)}" is none of volume, bind and tmpfs`);
    }
  }
}

/** Adds the tmpfs mounts that a service defines in `tmpfs`, such as `/run:size=64m`. */
export function readTmpfs(value: Value, draft: ServiceDraft): void {
  for (const item of itemsOf(value)) {
    const [target, options = "", ...more] = textOf(item).split(":");
    if (more.length > 0) throw invalid(item, "it must be /path or /path:size=SIZE");
    let sizeBytes = 0;
    for (const option of options.split(",").filter((each) => each !== "")) {
      const [, size] = /^size=(.+)$/.exec(option) ?? [];
      if (size !== undefined) sizeBytes = parsedBy({ ...item, kind: "scalar", value: size }, parseBytes);
      else if (!USUAL_TMPFS_OPTIONS.includes(option)) {
        draft.project.notes.add(item, `the option ${option} has no effect`);
      }
    }
    const entry = { item, type: "tmpfs", target, isReadOnly: false, sizeBytes };
    addMount(draft, entry, { type: "tmpfs", source: "" });
  }
}

async function mountVolume(entry: VolumeEntry, draft: ServiceDraft): Promise<void> {
  const { item, source, target } = entry;
  const { name } = draft.project;
  if (source === undefined) {
    // Two dots prevent collisions with the volumes of local folders, whose names contain only single dots.
    const path = target.slice(1).replace(/[^A-Za-z0-9_-]/g, ".");
    return addMount(draft, entry, { type: "volume", source: `${name}.${draft.service.name}..${path}` });
  }
  const definition = entriesOf(entryOf(draft.project.model, "volumes")).get(source);
  if (definition === undefined) {
    throw invalid(item, `there is no volume "${printable(source)}" below volumes`);
  }
  const folder = boundFolder(definition);
  if (folder !== undefined) return await mountPath({ ...entry, source: folder }, draft);
  const volume = volumeName(definition, source, draft.project);
  if (externalName(definition, source) !== undefined) draft.service.externalVolumes.push(volume);
  addMount(draft, entry, { type: "volume", source: volume });
  readVolumeCopies(definition, draft.template);
}

/** Returns the cluster-wide name of a volume that the Compose file defines. */
function volumeName(definition: Value, key: string, { name, notes }: Project): string {
  if (isNull(definition)) return `${name}_${key}`;
  const given = entryOf(definition, "name");
  const driver = entryOf(definition, "driver");
  if (driver !== undefined && !["local", "default"].includes(textOf(driver))) {
    throw invalid(driver, "volumes are folders of the nodes; other drivers are not supported");
  }
  const options = entryOf(definition, "driver_opts");
  if (
    options !== undefined &&
    [...entriesOf(options).values()].some((value) => !isNull(value) && textOf(value) !== "")
  ) {
    throw invalid(
      options,
      "network file systems are not supported; mount them on the nodes, and give the path to the service",
    );
  }
  const labels = entryOf(definition, "labels");
  if (labels !== undefined) notes.add(labels, "they have no effect");
  return externalName(definition, key) ?? (given === undefined ? `${name}_${key}` : textOf(given));
}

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
function volumeEntry(item: Value): VolumeEntry {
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
function boundFolder(definition: Value | undefined): string | undefined {
  const options = entryOf(definition, "driver_opts");
  const mode = entryOf(options, "o");
  const device = entryOf(options, "device");
  if (mode === undefined || device === undefined || !textOf(mode).split(",").includes("bind")) {
    return undefined;
  }
  return textOf(device);
}

/** An entry of `volumes` in its long form. */
interface VolumeEntry {
  /** Item of the Compose file that defines the mount. */
  item: Value;
  type: string;
  /** Name of the volume, or path of the mounted file or folder. Absent for an anonymous volume. */
  source?: string;
  target: string;
  isReadOnly: boolean;
  /** Maximum size of a tmpfs, in bytes. Zero means half of the workload's memory. */
  sizeBytes: number;
}

/** Adds a mount to the spawn request. */
function addMount(
  { template }: ServiceDraft,
  { target, isReadOnly: readOnly, sizeBytes }: VolumeEntry,
  mount: { type: string; source: string },
): void {
  template.mounts.push(
    create(MountSchema, { ...mount, target, readOnly, sizeBytes: BigInt(sizeBytes) }),
  );
}

/** Time zone files of this machine. Their content is sent with the application, so that services use the same time zone. */
const TIME_ZONE_FILES = ["/etc/localtime", "/etc/timezone"];

/**
 * Mounts a path in the service. A path is local if it is relative or in the Compose file's folder.
 *
 * - Local files, and small local folders that all services only read, are sent with the application.
 * - Other local folders become volumes, initialized with the folder's files.
 * - Paths that are not local are bind-mounted from the service's node.
 */
async function mountPath(entry: VolumeEntry, draft: ServiceDraft): Promise<void> {
  const { item } = entry;
  const source = entry.source ?? requiredEntry(item, "source").path;
  const { folder } = item.source;
  const path = localPath(source, { item, project: draft.project });
  if (path.startsWith("/dev/")) return useDevice(path, { entry, draft });
  if (/\.sock$/.test(path)) {
    throw invalid(
      item,
      `with the socket ${printable(path)} the service would control its node, which is not supported`,
    );
  }
  const isBeside = !/^[/~]/.test(source) || path.startsWith(`${folder}/`);
  if (!isBeside && !TIME_ZONE_FILES.includes(path)) return mountFolder({ ...entry, source: path }, draft);
  const stat = statOf(path);
  if (stat !== undefined && !TIME_ZONE_FILES.includes(path)) draft.project.reaches.file(path, item.path);
  if (stat?.isFile) return sendFile(path, { entry, stat, draft });
  if (TIME_ZONE_FILES.includes(path)) {
    return draft.project.notes.add(
      item,
      "there is no such file here, so the service has the time zone of its image",
    );
  }
  if (stat === undefined && isFileName(source, entry.target)) {
    throw invalid(item, `there is no file "${printable(source)}"`);
  }
  if (stat !== undefined && !stat.isDirectory) {
    throw invalid(item, `"${printable(source)}" is neither a file nor a folder`);
  }
  // A service that only reads a folder needs the same volume as one that writes to it, to see the changes.
  const written = writtenFolders(draft.project);
  const isFixed = entry.isReadOnly && !written.has(path);
  if (stat !== undefined && isFixed && await sendFolder(path, { entry, draft })) return;
  const parent = written.values().find((folder) => path.startsWith(`${folder}/`));
  if (parent !== undefined) {
    const shown = printable(relative(folder, parent) || ".");
    draft.project.notes.add(
      item,
      `it is a volume of its own, without what services write to the volume of ${shown}`,
    );
  }
  keepFolder(path, { entry, draft, hasFiles: stat !== undefined, isTooLarge: isFixed });
}

/** Returns the absolute path of a file or folder that a Compose file names. */
function localPath(source: string, { item, project }: { item: Value; project: Project }): string {
  const home = () => project.variables.setting("HOME") ?? "~";
  return resolve(item.source.folder, source.replace(/^~(?=\/|$)/, home));
}

/** Returns the absolute paths of the folders to which services can write. */
function writtenFolders(project: Project): Set<string> {
  const items = project.sections.flatMap((section) => itemsOf(entryOf(section, "volumes")));
  const volumes = entriesOf(entryOf(project.model, "volumes"));
  return new Set(items.flatMap((item) => {
    const { type, source, isReadOnly } = volumeEntry(item);
    const folder = type === "volume" ? boundFolder(volumes.get(source ?? "")) : source;
    return isReadOnly || folder === undefined ? [] : localPath(folder, { item, project });
  }));
}

/**
 * Reports whether a missing path was probably meant as a file: both the source and the target have a file extension. Docker would
 * create a folder instead.
 */
function isFileName(source: string, target: string): boolean {
  return [source, target].every((path) => /\.(?!d$)[a-z0-9]{1,5}$/i.test(path));
}

/** Gives the service access to a device that the Compose file lists in `volumes` instead of `devices`. */
function useDevice(path: string, { entry, draft }: { entry: VolumeEntry; draft: ServiceDraft }): void {
  if (/^\/dev\/(null|zero|u?random|full|shm)$/.test(path)) {
    draft.project.notes.add(entry.item, "it has no effect: each service has its own");
  } else draft.template.devices.push(`${path}:${entry.target}`);
}

/** Bind-mounts a folder of the service's node. */
function mountFolder(entry: VolumeEntry & { source: string }, draft: ServiceDraft): void {
  draft.project.notes.add(
    entry.item,
    `it is the folder ${entry.source} of the service's node, whose agent must allow it by --allow-mount`,
  );
  addMount(draft, entry, { type: "bind", source: entry.source });
}

function sendFile(
  path: string,
  { entry, stat, draft }: { entry: VolumeEntry; stat: Deno.FileInfo; draft: ServiceDraft },
): void {
  const { project, template } = draft;
  try {
    const data = readBytes(path, MAX_CONTENT_BYTES);
    const target = { path: entry.target, access: accessOf(stat), isDirectory: false };
    template.files.push(project.contents.add(data, target));
  } catch (error) {
    throw invalid(entry.item, `Cannot read "${printable(entry.source!)}": ${fileProblem(error)}`, {
      cause: error,
    });
  }
  if (!entry.isReadOnly) {
    project.notes.add(entry.item, "the file is sent with the application; the service cannot change it");
  }
}

/** Adds a folder's files to those sent with the application. Returns false if the folder is too large. */
async function sendFolder(
  path: string,
  { entry, draft }: { entry: VolumeEntry; draft: ServiceDraft },
): Promise<boolean> {
  try {
    const { archiveFolder } = await import("./folder_archive.ts"); // imported on demand, because few applications send folders
    const { archive, links = [] } = await archiveFolder(path) ?? {};
    if (archive === undefined || archive.length > MAX_CONTENT_BYTES) return false;
    for (const link of links) draft.project.reaches.file(link, entry.item.path);
    const target = { path: entry.target, access: { uid: 0, gid: 0, mode: 0o555 }, isDirectory: true };
    draft.template.files.push(draft.project.contents.add(archive, target));
    return true;
  } catch (error) {
    throw invalid(entry.item, `Cannot read "${printable(entry.source!)}": ${fileProblem(error)}`, {
      cause: error,
    });
  }
}

/** Mounts a volume that is initialized with the files of a local folder. */
function keepFolder(
  path: string,
  { entry, draft, hasFiles, isTooLarge }: {
    entry: VolumeEntry;
    draft: ServiceDraft;
    hasFiles: boolean;
    isTooLarge: boolean;
  },
): void {
  const { project, service } = draft;
  // Relative to the project directory, because included files in different folders can have folders of the same name.
  const volume = `${project.name}.${folderName(relative(project.model.source.folder, path))}`;
  addMount(draft, entry, { type: "volume", source: volume });
  if (!hasFiles) return project.notes.add(entry.item, `it is the new volume ${volume}`);
  const seed = project.seeds.get(volume) ?? { volume, folder: path, services: [] };
  project.seeds.set(volume, { ...seed, services: [...seed.services, service.name] });
  const reason = isTooLarge ? "; the folder is too large to be sent with each deployment" : "";
  project.notes.add(entry.item, `it is the volume ${volume}, which is filled from the folder once${reason}`);
}

/**
 * Converts the path of a local folder to a part of its volume's name: `data.db` for `data/db`. Appends a hash to long paths and
 * those with special characters.
 */
function folderName(path: string): string {
  if (/^[\w-]+(\/[\w-]+)*$/.test(path) && path.length <= 60) return path.replaceAll("/", ".");
  const hash = createHash("sha256").update(path).digest("hex").slice(0, 8);
  const readable = path.replace(/[^\w-]+/g, "-").replace(/^-+/, "").slice(-40);
  return readable === "" ? `folder-${hash}` : `${readable}-${hash}`;
}
