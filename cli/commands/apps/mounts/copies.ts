/**
 * Plans the mounts for which services get copies of local files. A `sent` copy is read-only, and each
 * deployment replaces it entirely. A `filled` copy is a volume that is seeded once. Contents are never
 * merged.
 */

import { basename, relative } from "node:path";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { entryFor } from "../../../../agent/spec/home/mount_sources.ts";
import { sentImage } from "../../../../agent/spec/mounted_images.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { type ContentFile, MountSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Application, Content, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { projectVolumeName } from "../../../../runtime/volumes/generated_names.ts";
import { Contents } from "../../../compose/contents.ts";
import { fileProblem } from "../../../compose/local_files.ts";
import { openPath } from "../../../../runtime/trees/resolved_paths.ts";
import type { ComposeApplication, ExternalAccess } from "../../../compose/types.ts";
import { UsageError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Note } from "../../../output/notes.ts";
import { hasFiles, smallContent } from "../../../../agent/apps/stored_copies/path_contents.ts";
import type { PathMount, PathRow } from "./decide.ts";
import type { SeededPath } from "./seeded.ts";
import { describeImage, type SentImage } from "./sent_image.ts";
import { shareCopies } from "../../../compose/volume_copies.ts";
import { nodePathOf } from "./path_access.ts";
import { isFileName } from "../../../compose/service/volumes.ts";
import { MAX_CONTENT_BYTES } from "../../../../agent/apps/core/limits.ts";
import { isOneOf } from "../../../../runtime/lib/one_of.ts";

/** The copy of local files that replaces one of a service's bind mounts. */
export interface CopiedMount {
  readonly service: string;
  readonly target: string;
  /** Absolute source path, without symbolic links. */
  readonly path: string;
  readonly mount?: Omit<MessageInitShape<typeof MountSchema>, "$typeName">;
  /**
   * Content stored in the revision. If `mount` is also set, this is the initial content of a file in that
   * volume.
   */
  readonly file?: ContentFile;
  readonly image?: SentImage;
  readonly seeded?: SeededPath;
  readonly note?: Note;
}

/**
 * The mounts whose host files are copied into a deployment, and the contents of those files. Returned by
 * {@linkcode planCopies}.
 */
export interface CopyPlan {
  readonly mounts: readonly CopiedMount[];
  /**
   * The contents of all files that are copied for the application's mounts, including those that were
   * collected before this plan.
   */
  readonly contents: Content[];
}

type Copy = Omit<CopiedMount, "service" | "target" | "path">;

interface Planning {
  project: ComposeApplication;
  rows: readonly PathRow[];
  contents: Contents;
  /** Images already planned, by source path, because many services may mount the same path. */
  images: Map<string, SentImage>;
}

/**
 * Plans the copies that replace bind mounts, and reads their files. Handles the rows of the kinds `sent` (a
 * read-only copy) and `filled` (a volume that is seeded once). Throws {@linkcode UsageError} if a path cannot
 * be copied.
 */
export async function planCopies(
  rows: readonly PathRow[],
  { project, action }: { project: ComposeApplication; action: string },
): Promise<CopyPlan> {
  const { application } = project;
  const contents = new Contents(application.name, application.contents);
  const planning = { project, rows, contents, images: new Map() };
  const mounts: CopiedMount[] = [];
  // Plan the writable files first, while there is still space in the revision's size limit. Read-only files
  // that no longer fit can be sent as images instead, but writable files cannot.
  for (const row of ["filled", "sent"].flatMap((kind) => rows.filter((each) => each.kind === kind))) {
    for (const mount of row.mounts) {
      const { service, target } = mount;
      try {
        mounts.push({
          service,
          target,
          path: row.facts!.realPath,
          note: noteOn({ row, mount }, project),
          ...await copyOf({ row, mount }, planning),
        });
      } catch (cause) {
        const reason = `service "${service}" mounts ${labelOf(row, project)}: ${fileProblem(cause)}`;
        throw new UsageError(printable(`${action}: ${reason}`, Infinity), { cause });
      }
    }
  }
  return { mounts, contents: contents.all };
}

/** Replaces the bind mounts of the project's services with the planned copies. */
export function useCopies(project: ComposeApplication, plan: CopyPlan): void {
  const { application } = project;
  for (const service of application.services) service.template = withCopiedMounts(service, plan).template;
  application.contents = plan.contents;
  shareCopies(application.services.map(({ template }) => template));
  project.notes = [...project.notes, ...plan.mounts.flatMap(({ note }) => note ?? [])];
}

/** Tells the cluster which paths of the node `home` the read-only copies come from, so that `restart` applies edits. */
export function noteSentMounts(
  { application }: ComposeApplication,
  { rows, home }: { rows: readonly PathRow[]; home: string },
): void {
  for (const service of application.services) {
    service.sentMounts = rows.filter(({ kind }) => kind === "sent").flatMap(({ facts, mounts }) =>
      mounts.filter((each) => each.service === service.name).map(({ target }) =>
        create(MountSchema, { type: "bind", source: facts!.realPath, target, readOnly: true, home })
      )
    );
  }
}

/**
 * Returns the external accesses of a deployment that sends copies. The project's paths then count as local
 * files that the CLI reads, and not as host directories of a node.
 */
export function accessesOfCopies(
  rows: readonly PathRow[],
  project: ComposeApplication,
): ExternalAccess[] {
  const isOfNode = (path?: string) =>
    !project.localMounts.some((each) => each.path === path) ||
    rows.some((row) => row.kind === "real" && row.path === path);
  const read = rows.filter(({ kind, facts }) =>
    isOneOf(kind, ["sent", "filled"]) && facts!.type !== "absent"
  );
  const outside = read.filter(({ facts }) =>
    !project.ownsFolder || !isWithin(facts!.realPath, project.folder)
  );
  const files = Array.from(
    Map.groupBy(outside, ({ facts }) => facts!.realPath),
    ([name, all]): ExternalAccess => ({
      kind: "file",
      name,
      usedBy: [...new Set(all.flatMap(({ mounts }) => mounts).map(({ service }) => `services.${service}`))],
    }),
  );
  return [
    ...files,
    ...project.reaches.filter((reach) => reach.kind !== "folder" || isOfNode(nodePathOf(reach))),
  ];
}

/**
 * Re-reads the small writable files of an application, after the programs that write them have stopped.
 * Throws if a file cannot be read.
 */
export function readSeededFilesAgain(application: Application, plan: CopyPlan): void {
  const files = application.services.flatMap(({ name: service, template }) =>
    template.files.map((file) => ({ file, copy: entryFor({ service, target: file.target }, plan.mounts) }))
  );
  const unchanged = application.contents.filter(({ digest }) =>
    files.some(({ file, copy }) => !copy?.mount && file.record.endsWith(digest))
  );
  const contents = new Contents(application.name, unchanged);
  for (const { file, copy } of files) {
    if (copy?.mount === undefined) continue;
    const { target: path, uid, gid, mode } = file;
    using opened = openPath({ realPath: copy.path });
    const data = opened.read(MAX_CONTENT_BYTES);
    file.record = contents.add(data, { path, access: { uid, gid, mode }, isDirectory: false }).record;
  }
  application.contents = contents.all;
}

/** Returns the service with its bind mounts replaced by the planned copies. */
function withCopiedMounts(service: Service, plan: CopyPlan): Service {
  const template = service.template;
  const own = plan.mounts.filter((each) => each.service === service.name);
  const mounts = template.mounts.flatMap((bind) => {
    const { target, readOnly } = bind;
    const copy = own.find((each) => each.target === target);
    if (copy === undefined) return bind;
    return copy.mount === undefined ? [] : create(MountSchema, { target, readOnly, ...copy.mount });
  });
  const files = [...template.files, ...own.flatMap(({ file }) => file ?? [])];
  return { ...service, template: { ...template, mounts, files } };
}

async function copyOf({ row, mount }: { row: PathRow; mount: PathMount }, planning: Planning): Promise<Copy> {
  const { project, rows } = planning;
  const { type, realPath } = row.facts!;
  const service = project.application.services.find(({ name }) => name === mount.service)!;
  if (!isOneOf(type, ["file", "folder", "absent"])) throw new Error("it is neither a file nor a directory");
  if (
    type === "absent" && !service.template.mounts.find(({ target }) => target === mount.target)!.createSource
  ) {
    throw new Error("it does not exist, and create_host_path is false");
  }
  if (row.kind === "sent") return await sentCopy({ row, mount }, planning);
  // If services mount nested project directories, put the outermost one into the volume and mount the others
  // as subpaths, so that all services see each other's writes.
  const [outer] = rows.filter(({ kind, facts }) => kind === "filled" && isWithin(realPath, facts!.realPath))
    .sort((a, b) => a.facts!.realPath.length - b.facts!.realPath.length);
  const label = labelOf(outer, project);
  const volume = projectVolumeName(project.application.name, label);
  const seeded = { volume, label, path: outer.facts!.realPath, mount: outer.mounts[0] };
  if (service.isGlobal && hasFiles(seeded.path)) {
    throw new Error(
      "a global service can get the project's files only if no service writes to them; add :ro, or use a volume or a host path that exists on every node",
    );
  }
  if (outer.facts!.type === "file") return await seededFile({ ...seeded, target: mount.target }, planning);
  return {
    mount: {
      type: "volume" as const,
      source: volume,
      subpath: relative(seeded.path, realPath),
      noCopy: true,
    },
    seeded: service.isGlobal || outer.facts!.type === "absent" ? undefined : seeded,
  };
}

async function sentCopy(
  { row, mount }: { row: PathRow; mount: PathMount },
  { project, contents, images }: Planning,
): Promise<Copy> {
  const path = row.facts!.realPath;
  const label = labelOf(row, project);
  const small = await smallContent(path);
  const isEmpty = !hasFiles(path);
  if (small !== undefined && (isEmpty || contents.hasSpaceFor(small.data))) {
    const file = contents.add(small.data, { ...small, path: mount.target });
    return { file: { ...file, isEmpty } };
  }
  const image = images.get(path) ?? await describeImage(path, sentImage(project.application.name, label));
  images.set(path, image);
  return {
    image,
    mount: { type: "image" as const, source: `${image.name}@${image.digest}`, readOnly: true },
  };
}

/**
 * Plans the volume that replaces the bind mount of a single writable file. A small file is sent with each
 * revision, and overwrites the file in the volume until a service has written to it. A large file is copied
 * into the volume only once.
 */
async function seededFile(
  { target, ...seeded }: SeededPath & { target: string },
  { contents }: Planning,
): Promise<Copy> {
  const mount = { type: "volume" as const, source: seeded.volume, subpath: basename(seeded.label) };
  const small = await smallContent(seeded.path);
  if (small === undefined) return { mount: { ...mount, noCopy: true }, seeded };
  const { uid, gid, mode } = Deno.statSync(seeded.path);
  const access = { uid: uid ?? 0, gid: gid ?? 0, mode: (mode ?? 0o644) & 0o777 };
  return { mount, file: contents.add(small.data, { path: target, access, isDirectory: false }) };
}

function noteOn(
  { row, mount }: { row: PathRow; mount: PathMount },
  project: ComposeApplication,
): Note | undefined {
  const label = printable(labelOf(row, project));
  if (row.facts!.type === "absent" && isFileName(label, mount.target)) {
    return {
      kind: "action",
      text: `there is no file "${label}", so ${mount.service} gets an empty directory, as in Docker`,
    };
  }
  if (row.kind === "filled" || mount.isReadOnly) return undefined;
  return {
    kind: "action",
    text: `${label} is uploaded to each replica of ${mount.service} as a read-only copy`,
  };
}

function labelOf({ mounts: [mount] }: PathRow, { localMounts }: ComposeApplication): string {
  return entryFor(mount, localMounts)?.label ?? mount.path;
}
