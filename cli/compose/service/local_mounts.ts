import { createHash } from "node:crypto";
import { relative, resolve } from "node:path";
import { printable } from "../../output/printable.ts";
import { accessOf } from "../contents.ts";
import { MAX_CONTENT_BYTES } from "../limits.ts";
import { fileProblem, readBytes, statOf } from "../local_files.ts";
import type { Project, ServiceDraft } from "./service_draft.ts";
import { entriesOf, entryOf, invalid, itemsOf, requiredEntry, type Value } from "../value.ts";
import { addMount, type VolumeEntry } from "./volume_entry.ts";
import { boundFolder, volumeEntry } from "./volume_forms.ts";

/** Time zone files of this machine. Their content is sent with the application, so that services use the same time zone. */
const TIME_ZONE_FILES = ["/etc/localtime", "/etc/timezone"];

/**
 * Mounts a path in the service. A path is local if it is relative or in the Compose file's folder.
 *
 * - Local files, and small local folders that all services only read, are sent with the application.
 * - Other local folders become volumes, initialized with the folder's files.
 * - Paths that are not local are bind-mounted from the service's node.
 */
export async function mountPath(entry: VolumeEntry, draft: ServiceDraft): Promise<void> {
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
export function mountFolder(entry: VolumeEntry & { source: string }, draft: ServiceDraft): void {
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
