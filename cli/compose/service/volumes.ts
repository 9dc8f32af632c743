import { join, relative } from "node:path";
import { isPublicPath } from "../../../agent/spec/mounts.ts";
import { printable } from "../../output/mod.ts";
import { parseTmpfs } from "../../parse/mounts.ts";
import { accessOf } from "../../../agent/apps/stored_copies/path_contents.ts";
import { MAX_CONTENT_BYTES } from "../../../agent/apps/core/limits.ts";
import { fileProblem, statOf } from "../local_files.ts";
import { openPath, resolvePath } from "../../../runtime/trees/resolved_paths.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  parsedBy,
  plain,
  requiredEntry,
  textOf,
  type Value,
} from "../value.ts";
import { readVolumeCopies } from "../volume_copies.ts";
import { SHARE_TYPES } from "../../../runtime/volumes/share_address.ts";
import { mountShare } from "./shares.ts";
import { externalName } from "./external.ts";
import type { Project, ServiceDraft } from "../service_draft.ts";
import { addMount, type VolumeEntry, volumeEntry } from "./volume_entry.ts";
import { serviceVolumeName } from "../../../runtime/volumes/generated_names.ts";

/** Matches the sockets that serve Docker's API. The agent serves a read-only replacement. */
const DOCKER_SOCKET = /\/(docker|podman)\.sock(\.raw)?$/;
/** Matches the sockets of container runtimes. Mounting one would give a service control of its node. */
const RUNTIME_SOCKET = /\/(containerd|crio)\.sock$/;
/** Matches the paths in /dev that are not devices. */
const NO_DEVICE = /^\/dev\/(shm|log|disk|hugepages|mqueue)(\/|$)/;

/** Adds the mounts that a service defines in `volumes`. */
export function readVolumes(value: Value, draft: ServiceDraft): void {
  // As in Compose, the last entry for a mount target wins.
  const entries = new Map(itemsOf(value).map(volumeEntry).map((entry) => [entry.target, entry]));
  for (const entry of entries.values()) mountEntry(entry, { draft, owner: draft.service.name });
}

/** Adds the mount of one entry of `volumes`. `owner` is the name of the service that lists it. */
export function mountEntry(
  entry: VolumeEntry,
  { draft, owner }: { draft: ServiceDraft; owner: string },
): void {
  for (const option of entry.ignored) {
    const text = `the option ${option} has no effect`;
    const risk = option === "bind.recursive" ? riskOfSubmounts(entry) : undefined;
    if (risk !== undefined) {
      throw invalid(
        entry.item,
        `${text}: file systems mounted below the source are ${risk}; remove it, and list each that the service needs`,
      );
    }
    draft.project.notes.detail(entry.item, text);
  }
  switch (entry.type) {
    case "tmpfs":
      return addMount(draft, entry, { type: "tmpfs", ...entry.tmpfs });
    case "bind":
      return mountPath(entry, draft);
    case "volume":
      return mountVolume(entry, { draft, owner });
    default:
      throw invalid(entry.item, `the type "${printable(entry.type)}" is not one of volume, bind and tmpfs`);
  }
}

/**
 * Describes how ignoring `bind.recursive` would expose the file systems mounted below a bind mount's source.
 * Returns undefined if there is no risk.
 */
function riskOfSubmounts({ type, recursive, isReadOnly }: VolumeEntry): string | undefined {
  if (type !== "bind") return undefined;
  if (recursive === "disabled") return "visible, and may be writable";
  return recursive === "readonly" || (isReadOnly && recursive !== "writable")
    ? "not made read-only"
    : undefined;
}

function mountVolume(
  entry: VolumeEntry,
  { draft, owner }: { draft: ServiceDraft; owner: string },
): void {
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
  const directory = boundDirectory(definition);
  if (directory !== undefined) {
    return mountPath({ ...entry, source: join(directory, entry.volume.subpath ?? "") }, draft);
  }
  const options = entryOf(definition, "driver_opts");
  const type = entryOf(options, "type");
  if (type !== undefined && textOf(type) === "tmpfs") {
    return mountMemory(entry, { draft, owner, options: options! });
  }
  if (type !== undefined && SHARE_TYPES.includes(textOf(type))) {
    const texts = [...entriesOf(options)].map(([key, value]) => [key, isNull(value) ? "" : textOf(value)]);
    return mountShare(entry, { draft, definition, options: Object.fromEntries(texts) });
  }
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
    throw invalid(driver, "volumes are stored on the nodes' disks; other drivers are not supported");
  }
  const options = entryOf(definition, "driver_opts");
  if (
    options !== undefined &&
    [...entriesOf(options).values()].some((value) => !isNull(value) && textOf(value) !== "")
  ) {
    throw invalid(options, INSTEAD_OF_MOUNTING);
  }
  const labels = entryOf(definition, "labels");
  if (labels !== undefined) notes.detail(labels, "they have no effect");
  return externalName(definition, key) ?? (given && textOf(given) || `${name}_${key}`);
}

/** The error message for a volume with unsupported `driver_opts`, including a remedy. */
export const INSTEAD_OF_MOUNTING =
  "only those of a bind mount, a tmpfs, or an NFS or CIFS share are supported; " +
  "mount the file system on a node, and give the service its path";

/**
 * Mounts a volume with `driver_opts: {type: tmpfs}`. Only one that is mounted several times remains a volume,
 * which keeps its services on one node. `owner` is the name of the service that lists the mount.
 */
function mountMemory(
  entry: VolumeEntry,
  { draft, owner, options }: { draft: ServiceDraft; owner: string; options: Value },
): void {
  const { name, model, sections, notes } = draft.project;
  const entries = sections.flatMap((section) => itemsOf(entryOf(section, "volumes"))).map(volumeEntry);
  const mounts = entries.filter(({ type, source }) => type === "volume" && source === entry.source);
  const lenders = sections.flatMap((section) => itemsOf(entryOf(section, "volumes_from")))
    .map((item) => entryOf(entryOf(model, "services"), textOf(item).split(":")[0])?.path);
  const isBorrowed = owner !== draft.service.name || lenders.includes(draft.section.path);
  const given = entryOf(options, "o");
  const parse = (text: string) => parseTmpfs(`${entry.target}:exec,${text}`);
  notes.detail(options, "the tmpfs begins empty, without the files of the image");
  const tmpfs = given === undefined ? parse("") : parsedBy(given, parse);
  if (mounts.length === 1 && !isBorrowed) return addMount(draft, entry, tmpfs);
  const { readOnly, sizeBytes, tmpfsOptions = [] } = tmpfs;
  addMount(draft, entry, {
    ...entry.volume,
    type: "volume",
    source: `${name}_${entry.source}`,
    readOnly,
    tmpfsOptions: [...tmpfsOptions, ...sizeBytes ? [`size=${sizeBytes}`] : []],
  });
}

/**
 * Returns the host directory of a volume that is defined as a bind mount: `driver_opts: {type: none, o: bind,
 * device: /path}`. Returns undefined for other volumes.
 */
function boundDirectory(definition: Value | undefined): string | undefined {
  const options = entryOf(definition, "driver_opts");
  const mode = entryOf(options, "o");
  const device = entryOf(options, "device");
  if (mode === undefined || device === undefined || !/(^|,) *r?bind *(,|$)/.test(textOf(mode))) {
    return undefined;
  }
  return textOf(device);
}

/** Time zone files of this machine. Their content is sent with the application, so that services use the same time zone. */
export const TIME_ZONE_FILES = ["/etc/localtime", "/etc/timezone"];

/**
 * Adds a bind mount to the service, and records whether the host path belongs to the project. The code in
 * cli/commands/apps/mounts/ later decides whether to keep the bind mount, or to replace it with a volume or
 * with a copy of the files.
 */
function mountPath(entry: VolumeEntry, draft: ServiceDraft): void {
  const { item } = entry;
  const source = entry.source ?? requiredEntry(item, "source").path;
  const path = draft.project.variables.localPath(source, item);
  if (isDevice(path, draft)) return void draft.template.devices.push(`${path}:${entry.target}`);
  if (DOCKER_SOCKET.test(path)) return mountDockerSocket(entry, draft);
  if (RUNTIME_SOCKET.test(path)) {
    throw invalid(
      item,
      `with the socket ${printable(path)} the service would control its node; ` +
        "remove the mount, or mount /var/run/docker.sock, which shows the containers read-only",
    );
  }
  if (TIME_ZONE_FILES.includes(path)) return sendTimeZone(path, { entry, draft });
  if (isBeside(source, { item, path })) {
    const { localMounts, model } = draft.project;
    // Make the path's display name relative to the project directory, not to the Compose file that defines
    // it. Included files in different directories can use the same relative path for different files.
    const label = (relative(model.source.folder, path) || ".").replace(/^(?!\.\.?(\/|$))/, "./");
    localMounts.push({
      service: draft.service.name,
      target: entry.target,
      path,
      label,
      isReadOnly: entry.isReadOnly,
    });
  }
  mountFromNode({ ...entry, source: path }, draft);
}

function mountDockerSocket(entry: VolumeEntry, draft: ServiceDraft): void {
  const { project: { notes }, section, service: { name } } = draft;
  addMount(draft, entry, { type: "docker-socket", readOnly: true });
  const limit = "read-only: it shows the whole cluster, but cannot start, change or enter containers";
  notes.action(entry.item, {
    text: `Docker's socket is ${limit}`,
    subject: name,
    sentence: (services) => `for ${services}, Docker's socket is ${limit}`,
  });
  const others = JSON.stringify(draft.project.sections.filter((each) => each !== section).map(plain));
  if (/tcp:\/\/[\w.-]+:2375\b/.test(others)) {
    notes.action(
      entry.item,
      "the addresses that Docker's socket lists work only in the service that mounts it; " +
        "if a reverse proxy reads them through a socket proxy, mount the socket in the reverse proxy instead",
    );
  }
  const mode = entryOf(section, "network_mode");
  if (mode === undefined || isNull(mode) || textOf(mode) !== "host") return;
  notes.action(
    mode,
    "in the host's network, Docker's socket lists containers without addresses; " +
      "if the service connects to them, as a proxy does, give it their networks and publish its ports instead",
  );
}

function sendTimeZone(
  path: string,
  { entry, draft: { project, template } }: { entry: VolumeEntry; draft: ServiceDraft },
): void {
  const stat = statOf(path);
  if (!stat?.isFile) {
    return project.notes.detail(
      entry.item,
      "there is no such file here, so the service has the time zone of its image",
    );
  }
  try {
    using file = openPath(resolvePath(path));
    const target = { path: entry.target, access: accessOf(file.stat), isDirectory: false };
    template.files.push(project.contents.add(file.read(MAX_CONTENT_BYTES), target));
  } catch (cause) {
    throw invalid(entry.item, `Cannot read "${path}": ${fileProblem(cause)}`, { cause });
  }
}

function isBeside(source: string, { item, path }: { item: Value; path: string }): boolean {
  return !/^[/~]/.test(source) || path.startsWith(`${item.source.folder}/`);
}

/**
 * Reports whether a missing path was probably meant as a file: both the source and the target have a file extension.
 */
export function isFileName(source: string, target: string): boolean {
  return [source, target].every((path) => /\.(?!d$)[a-z0-9]{1,5}$/i.test(path));
}

/**
 * Whether a path in `volumes` should be treated as an entry of `devices`. Never true for a privileged
 * service, which already has all devices, including newly added ones.
 */
function isDevice(path: string, { section }: ServiceDraft): boolean {
  const privileged = entryOf(section, "privileged");
  return path.startsWith("/dev/") && !NO_DEVICE.test(path) && !isPublicPath(path) &&
    !(privileged && booleanOf(privileged));
}

/** Bind-mounts a directory, file or socket from the node that runs the service. */
function mountFromNode(entry: VolumeEntry & { source: string }, draft: ServiceDraft): void {
  const { source, bind } = entry;
  // Never create a missing socket path: a directory in its place would keep the socket's server from
  // starting.
  const createSource = bind.createSource && !/[._]sock(et)?$/.test(source);
  addMount(draft, entry, { type: "bind", source, ...bind, createSource });
}
