import { basename, dirname, join, relative, resolve } from "node:path";
import { isPublicPath, isWithin } from "../../../agent/spec/mounts.ts";
import { printable } from "../../output/mod.ts";
import { parseTmpfs } from "../../parse/mounts.ts";
import { accessOf } from "../contents.ts";
import { enteredFolder } from "../in_place.ts";
import { MAX_CONTENT_BYTES } from "../limits.ts";
import { fileProblem, readBytes, statOf } from "../local_files.ts";
import { realPath } from "../reaches.ts";
import type { FolderInPlace } from "../types.ts";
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
import { isTraefik, WITHOUT_TRAEFIK } from "../routes/traefik_service.ts";
import { readVolumeCopies } from "../volume_copies.ts";
import { externalName } from "./external.ts";
import type { Project, ServiceDraft } from "./service_draft.ts";
import { addMount, type VolumeEntry, volumeEntry } from "./volume_entry.ts";
import { projectVolumeName, serviceVolumeName } from "../../../runtime/volumes/generated_names.ts";

/** Sockets of container engines. Through one, a service would control its node. */
const ENGINE_SOCKET = /\/(docker|podman|containerd|crio)\.sock(\.raw)?$/;
const INSTEAD_OF_SOCKET = "remove the mount or the service: labels of Traefik and Caddy become routes, " +
  "`deploy --pull` updates images, `dashboard`, `logs` and `stats` show the containers, " +
  "and a CI runner can use a Docker engine in a service with `runtime: vm` and `privileged: true`";
/** Paths in /dev that are no devices. */
const NO_DEVICE = /^\/dev\/(shm|log|disk|hugepages|mqueue)(\/|$)/;

/** Adds the mounts that a service defines in `volumes`. */
export async function readVolumes(value: Value, draft: ServiceDraft): Promise<void> {
  // As in Compose, the last entry for a target counts.
  const entries = new Map(itemsOf(value).map(volumeEntry).map((entry) => [entry.target, entry]));
  for (const entry of entries.values()) await mountEntry(entry, { draft, owner: draft.service.name });
}

/** Adds the mount of one entry of `volumes`. `owner` is the name of the service that lists it. */
export async function mountEntry(
  entry: VolumeEntry,
  { draft, owner }: { draft: ServiceDraft; owner: string },
): Promise<void> {
  for (const option of entry.ignored) {
    const text = `the option ${option} has no effect`;
    const risk = option === "bind.recursive" ? riskOfSubmounts(entry) : undefined;
    if (risk === undefined) draft.project.notes.detail(entry.item, text);
    else {draft.project.notes.warning(
        entry.item,
        `${text}: file systems mounted below the source are ${risk}`,
      );}
  }
  switch (entry.type) {
    case "tmpfs":
      return addMount(draft, entry, { type: "tmpfs", ...entry.tmpfs });
    case "bind":
      return await mountPath(entry, draft);
    case "volume":
      return await mountVolume(entry, { draft, owner });
    default:
      throw invalid(entry.item, `the type "${printable(entry.type)}" is not one of volume, bind and tmpfs`);
  }
}

/** Returns what the file systems below a bind mount are here, but would not be with its `bind.recursive`; undefined if nothing. */
function riskOfSubmounts({ type, recursive, isReadOnly }: VolumeEntry): string | undefined {
  if (type !== "bind") return undefined;
  if (recursive === "disabled") return "visible, and may be writable";
  return recursive === "readonly" || (isReadOnly && recursive !== "writable")
    ? "not made read-only"
    : undefined;
}

async function mountVolume(
  entry: VolumeEntry,
  { draft, owner }: { draft: ServiceDraft; owner: string },
): Promise<void> {
  const { item, source, target } = entry;
  const { name } = draft.project;
  if (source === undefined) {
    const volume = serviceVolumeName({ application: name, service: owner }, target);
    return addMount(draft, entry, { type: "volume", source: volume, ...entry.volume });
  }
  const definition = entriesOf(entryOf(draft.project.model, "volumes")).get(source);
  if (definition === undefined) {
    throw invalid(item, `there is no volume "${printable(source)}" in the top-level volumes`);
  }
  const folder = boundFolder(definition);
  if (folder !== undefined) {
    return await mountPath({ ...entry, source: join(folder, entry.volume.subpath ?? "") }, draft);
  }
  const options = entryOf(definition, "driver_opts");
  const type = entryOf(options, "type");
  if (type !== undefined && textOf(type) === "tmpfs") return mountMemory(entry, { draft, options: options! });
  const volume = volumeName(definition, source, draft.project);
  if (externalName(definition, source) !== undefined) draft.service.externalVolumes.push(volume);
  addMount(draft, entry, { type: "volume", source: volume, ...entry.volume });
  readVolumeCopies(definition, draft.template);
}

/** Returns the cluster-wide name of a volume that the Compose file defines. */
function volumeName(definition: Value, key: string, { name, notes }: Project): string {
  if (isNull(definition)) return `${name}_${key}`;
  const given = entryOf(definition, "name");
  const driver = entryOf(definition, "driver");
  if (driver !== undefined && !["", "local", "default"].includes(textOf(driver))) {
    throw invalid(driver, "volumes are folders of the nodes; other drivers are not supported");
  }
  const options = entryOf(definition, "driver_opts");
  if (
    options !== undefined &&
    [...entriesOf(options).values()].some((value) => !isNull(value) && textOf(value) !== "")
  ) {
    throw invalid(options, insteadOfMounting(options));
  }
  const labels = entryOf(definition, "labels");
  if (labels !== undefined) notes.detail(labels, "they have no effect");
  return externalName(definition, key) ?? (given && textOf(given) || `${name}_${key}`);
}

/** Returns why a volume with these `driver_opts` is refused, and what to do. */
function insteadOfMounting(options: Value): string {
  const type = entryOf(options, "type");
  return type !== undefined && /^(nfs|cifs|smb)/.test(textOf(type))
    ? "nodes do not mount network file systems; mount the share on each node, such as at /mnt/share, give the service that path " +
      "instead of the volume, and list it in x-hypercore.shared_folders"
    : "only those of a bind mount or a tmpfs are supported; mount the file system on a node, and give the service its path";
}

/**
 * Mounts a volume with `driver_opts: {type: tmpfs}`. A tmpfs belongs to one container, so services that share the volume get one on
 * the disk.
 */
function mountMemory(entry: VolumeEntry, { draft, options }: { draft: ServiceDraft; options: Value }): void {
  const { sections, notes, name } = draft.project;
  const entries = sections.flatMap((section) => itemsOf(entryOf(section, "volumes"))).map(volumeEntry);
  if (entries.filter(({ type, source }) => type === "volume" && source === entry.source).length > 1) {
    notes.warning(
      options,
      "they have no effect: a volume that is mounted several times is on the node's disk",
    );
    return addMount(draft, entry, { type: "volume", source: `${name}_${entry.source}`, ...entry.volume });
  }
  const given = entryOf(options, "o");
  const parse = (text: string) => parseTmpfs(`${entry.target}:exec,${text}`);
  notes.detail(options, "the tmpfs begins empty, without the files of the image");
  addMount(draft, entry, given === undefined ? parse("") : parsedBy(given, parse));
}

/**
 * Returns the host folder of a volume that is defined as a bind mount: `driver_opts: {type: none, o: bind, device: /path}`. Returns
 * undefined for other volumes.
 */
function boundFolder(definition: Value | undefined): string | undefined {
  const options = entryOf(definition, "driver_opts");
  const mode = entryOf(options, "o");
  const device = entryOf(options, "device");
  if (mode === undefined || device === undefined || !/(^|,) *r?bind *(,|$)/.test(textOf(mode))) {
    return undefined;
  }
  return textOf(device);
}

/** Time zone files of this machine. Their content is sent with the application, so that services use the same time zone. */
const TIME_ZONE_FILES = ["/etc/localtime", "/etc/timezone"];

/**
 * Mounts a path in the service. A path is local if it is relative or in the Compose file's folder.
 *
 * - Local files, and small local folders that all services only read, are sent with the application.
 * - Other local folders become volumes, which get the folder's files and its later edits.
 * - A folder in place is its volume already.
 * - Paths that are not local are bind-mounted from the service's node.
 */
async function mountPath(entry: VolumeEntry, draft: ServiceDraft): Promise<void> {
  const { item } = entry;
  const source = entry.source ?? requiredEntry(item, "source").path;
  const path = localPath(source, { item, project: draft.project });
  if (isDevice(path, draft)) return void draft.template.devices.push(`${path}:${entry.target}`);
  if (ENGINE_SOCKET.test(path)) {
    throw invalid(
      item,
      `with the socket ${
        printable(path)
      } the service would control its node, yet see none of Hypercore's containers; ${
        isTraefik(draft.section) ? WITHOUT_TRAEFIK : INSTEAD_OF_SOCKET
      }`,
    );
  }
  if (!isBeside(source, { item, path }) && !TIME_ZONE_FILES.includes(path)) {
    return mountFromNode({ ...entry, source: path }, draft);
  }
  if (draft.project.hasRealPaths && !TIME_ZONE_FILES.includes(path)) {
    addLocalMount(path, { entry, draft });
    return mountFromNode({ ...entry, source: path }, draft);
  }
  const live = enteredFolder(path, draft.project.reaches.inPlace);
  if (live !== undefined) return mountInPlace(path, { live, entry, draft });
  refuseAroundPlace(path, { item, project: draft.project });
  const stat = statOf(path);
  if (stat !== undefined && !TIME_ZONE_FILES.includes(path)) draft.project.reaches.mounted(path, item.path);
  if (!TIME_ZONE_FILES.includes(path)) addLocalMount(path, { entry, draft });
  const root = sharedRoot(path, draft.project);
  if (stat?.isFile && root !== undefined) return keepFolder(path, { entry, draft, root });
  if (stat?.isFile && stat.size > MAX_CONTENT_BYTES) return keepLargeFile(path, { entry, draft });
  if (stat?.isFile) return sendFile(path, { entry, stat, draft });
  if (TIME_ZONE_FILES.includes(path)) {
    return draft.project.notes.detail(
      item,
      "there is no such file here, so the service has the time zone of its image",
    );
  }
  if (stat === undefined && !entry.bind.createSource) {
    throw invalid(item, `there is no "${printable(source)}", and create_host_path is false`);
  }
  if (stat === undefined && isFileName(source, entry.target)) {
    draft.project.notes.action(
      item,
      `there is no file "${printable(source)}", so the service gets an empty folder, as in Docker`,
    );
  }
  if (stat !== undefined && !stat.isDirectory) {
    throw invalid(item, `"${printable(source)}" is neither a file nor a folder`);
  }
  if (root === undefined && stat !== undefined && await sendFolder(path, { entry, draft })) return;
  keepFolder(path, { entry, draft, root });
}

function addLocalMount(
  path: string,
  { entry: { target, isReadOnly }, draft: { project, service } }: { entry: VolumeEntry; draft: ServiceDraft },
): void {
  project.localMounts.push({
    service: service.name,
    target,
    path,
    isReadOnly,
    ownVolume: volumeOf(path, project),
  });
}

/** Mounts a path at or in a folder in place, without opening it. That of another application is a folder of the node. */
function mountInPlace(
  path: string,
  { live, entry, draft }: { live: FolderInPlace & { rest: string }; entry: VolumeEntry; draft: ServiceDraft },
): void {
  const { project } = draft;
  const { application, rest } = live;
  if (application === project.name) {
    // The volume is named after the path in the Compose file, which may be a link to the folder.
    const folder = rest === ""
      ? path
      : path.endsWith(`/${rest}`)
      ? path.slice(0, -rest.length - 1)
      : live.path;
    addLocalMount(path, { entry, draft });
    return addMount(draft, entry, {
      type: "volume",
      source: volumeOf(folder, project),
      subpath: rest,
      noCopy: true,
    });
  }
  if (!isWithin(path, project.model.source.folder)) {
    return mountFromNode({ ...entry, source: join(live.path, rest) }, draft);
  }
  throw invalid(
    entry.item,
    `${printable(live.path)} has the live files of the application "${
      printable(application)
    }"; if this is that project, ` +
      `add -p ${
        printable(application)
      }, which replaces its services by these, and otherwise use a copy of the project`,
  );
}

/** Throws for a folder whose copy would contain the live files of a folder in place. */
function refuseAroundPlace(path: string, { item, project }: { item: Value; project: Project }): void {
  const inner = project.reaches.inPlace.find((each) => isWithin(each.path, realPath(path)));
  if (inner === undefined) return;
  throw invalid(
    item,
    `it would get a stale copy of the live files at ${
      printable(inner.path)
    }; mount that folder and those beside it one by one`,
  );
}

function isBeside(source: string, { item, path }: { item: Value; path: string }): boolean {
  return !/^[/~]/.test(source) || path.startsWith(`${item.source.folder}/`);
}

/**
 * Returns the outermost mounted folder that contains a path, so that all services see what one writes. Undefined if none can write to
 * a folder at, around or in the path.
 */
function sharedRoot(path: string, project: Project): string | undefined {
  const related = localMounts(project).filter((each) =>
    enteredFolder(each.path, project.reaches.inPlace) === undefined &&
    (contains(each.path, path) || contains(path, each.path)) && !statOf(each.path)?.isFile
  );
  if (related.every(({ isReadOnly }) => isReadOnly)) return undefined;
  return related.map(({ path }) => path).sort()[0];
}

/** Reports whether a path is a folder or lies in it. A symbolic link on the way may lead elsewhere, which a volume cannot follow. */
function contains(folder: string, path: string): boolean {
  if (!path.startsWith(`${folder}/`)) return path === folder;
  return statOf(path) === undefined ||
    Deno.realPathSync(path) === Deno.realPathSync(folder) + path.slice(folder.length);
}

/** Returns the absolute path of a file or folder that a Compose file names. */
function localPath(source: string, { item, project }: { item: Value; project: Project }): string {
  const home = () => project.variables.setting("HOME") ?? "~";
  return resolve(item.source.folder, source.replace(/^~(?=\/|$)/, home));
}

/** Returns the absolute paths of the folders to which services can write. */
function writtenFolders(project: Project): Set<string> {
  return new Set(localMounts(project).filter(({ isReadOnly }) => !isReadOnly).map(({ path }) => path));
}

/** Returns the mounts of all services that have local files and folders, with absolute paths. */
function localMounts(project: Project): { path: string; isReadOnly: boolean }[] {
  const items = project.sections.flatMap((section) => itemsOf(entryOf(section, "volumes")));
  const volumes = entriesOf(entryOf(project.model, "volumes"));
  return items.flatMap((item) => {
    const { type, source, isReadOnly, volume } = volumeEntry(item);
    const folder = type === "volume" ? boundFolder(volumes.get(source ?? "")) : source;
    if (folder === undefined) return [];
    const path = localPath(join(folder, type === "volume" ? volume.subpath ?? "" : ""), { item, project });
    return isBeside(folder, { item, path }) ? { path, isReadOnly } : [];
  });
}

/**
 * Reports whether a missing path was probably meant as a file: both the source and the target have a file extension.
 */
export function isFileName(source: string, target: string): boolean {
  return [source, target].every((path) => /\.(?!d$)[a-z0-9]{1,5}$/i.test(path));
}

/** Reports whether a path in `volumes` is meant as one of `devices`. A privileged service has them all, and also sees new ones. */
function isDevice(path: string, { section }: ServiceDraft): boolean {
  const privileged = entryOf(section, "privileged");
  return path.startsWith("/dev/") && !NO_DEVICE.test(path) && !isPublicPath(path) &&
    !(privileged && booleanOf(privileged));
}

/** Bind-mounts a folder, file or socket of the service's node. */
function mountFromNode(entry: VolumeEntry & { source: string }, draft: ServiceDraft): void {
  const { source, bind } = entry;
  // A folder in the place of a socket would keep its server from starting.
  const createSource = bind.createSource && !/[._]sock(et)?$/.test(source);
  addMount(draft, entry, { type: "bind", source, ...bind, createSource });
}

/** Sends a file with the application. If a service can write to it, it is the first content of a file in a volume. */
function sendFile(
  path: string,
  { entry, stat, draft }: { entry: VolumeEntry; stat: Deno.FileInfo; draft: ServiceDraft },
): void {
  const { project, template } = draft;
  const writers = project.sections.filter(canKeepFiles);
  const isKept = !TIME_ZONE_FILES.includes(path) && canKeepFiles(draft.section) &&
    writtenFolders({ ...project, sections: writers }).has(path);
  try {
    const data = readBytes(path, MAX_CONTENT_BYTES);
    const access = isKept
      ? { uid: stat.uid ?? 0, gid: stat.gid ?? 0, mode: (stat.mode ?? 0o644) & 0o777 }
      : accessOf(stat);
    template.files.push(project.contents.add(data, { path: entry.target, access, isDirectory: false }));
    if (isKept) {
      project.keptFiles.set(path, {
        volume: volumeOf(path, project),
        subpath: "",
        path,
      });
    }
  } catch (error) {
    throw invalid(entry.item, `Cannot read "${printable(entry.source!)}": ${fileProblem(error)}`, {
      cause: error,
    });
  }
  if (isKept) {
    const volume = volumeOf(path, project);
    addMount(draft, entry, { type: "volume", source: volume, subpath: basename(path) });
    const text =
      "the file is kept in a volume; with :ro the service needs no volume, and is updated without downtime";
    project.notes.detail(entry.item, text);
  } else if (!entry.isReadOnly && !TIME_ZONE_FILES.includes(path)) {
    project.notes.action(entry.item, "the file is sent to each replica; the service cannot change it");
  }
}

/** Mounts a file that is too large to be sent with each deployment. It reaches its volume like the files of a folder. */
function keepLargeFile(path: string, { entry, draft }: { entry: VolumeEntry; draft: ServiceDraft }): void {
  const { project, service } = draft;
  const real = Deno.realPathSync(path);
  const volume = volumeOf(path, project);
  const file = basename(real);
  addMount(draft, entry, { type: "volume", source: volume, subpath: file, noCopy: true });
  const seed = project.seeds.get(volume) ??
    { volume, subpath: "", folder: dirname(real), file, services: [], isReadOnly: true };
  const isReadOnly = seed.isReadOnly && entry.isReadOnly;
  project.seeds.set(volume, { ...seed, services: [...seed.services, service.name], isReadOnly });
  const text = "the file is kept in a volume; the service sees a deployed edit after a restart";
  project.notes.detail(entry.item, text);
}

/** Reports whether a service has one replica, so that a volume for a file does not keep others from their nodes. */
function canKeepFiles(section: Value): boolean {
  const deploy = entryOf(section, "deploy");
  const [replicas, mode] = [
    entryOf(deploy, "replicas") ?? entryOf(section, "scale"),
    entryOf(deploy, "mode"),
  ];
  return !(replicas && Number(textOf(replicas)) > 1) && !(mode && textOf(mode) === "global");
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
    const { reaches } = draft.project;
    for (const link of links) {
      // Through a link into a folder in place, a workload would choose which files of this machine are sent.
      if (enteredFolder(link, reaches.inPlace)) {
        throw new Error(`${printable(link)} leads into a folder in place`);
      }
      reaches.mounted(link, entry.item.path);
    }
    const target = { path: entry.target, access: { uid: 0, gid: 0, mode: 0o755 }, isDirectory: true };
    draft.template.files.push(draft.project.contents.add(archive, target));
    return true;
  } catch (error) {
    throw invalid(entry.item, `Cannot read "${printable(entry.source!)}": ${fileProblem(error)}`, {
      cause: error,
    });
  }
}

/** Mounts a local path from the volume of a folder: that of its {@linkcode sharedRoot}, or else its own, which services only read. */
function keepFolder(
  path: string,
  { entry, draft, root }: { entry: VolumeEntry; draft: ServiceDraft; root?: string },
): void {
  const { project, service } = draft;
  const folder = root ?? path;
  const volume = volumeOf(folder, project);
  const subpath = relative(folder, path);
  addMount(draft, entry, { type: "volume", source: volume, subpath, noCopy: true });
  if (statOf(folder) === undefined) {
    const text = "it is kept in a volume, and begins empty";
    return project.notes.detail(entry.item, text);
  }
  const mode = entryOf(entryOf(draft.section, "deploy"), "mode");
  if (mode !== undefined && textOf(mode).startsWith("global")) {
    throw invalid(
      entry.item,
      "a global service gets only small files and folders of the project that no service writes; add :ro, or use a volume or a path of the nodes",
    );
  }
  const seed = project.seeds.get(volume) ??
    { volume, subpath: "", folder, services: [], isReadOnly: root === undefined };
  project.seeds.set(volume, { ...seed, services: [...seed.services, service.name] });
  const text =
    "it is kept in a volume, which is filled from the folder and receives your edits on each deploy";
  project.notes.detail(entry.item, text);
}

/** The name is relative to the project directory, because included files in different folders can have folders of the same name. */
function volumeOf(path: string, project: Project): string {
  return projectVolumeName(project.name, relative(project.model.source.folder, path));
}
