import { digestOfFiles, type FolderFile } from "../../../../agent/storage/volumes/core/folder_files.ts";
import { FolderService } from "../../../../proto/gen/hypercore/v1/folder_pb.ts";
import type { Api } from "../../../client/mod.ts";
import type { VolumeSeed } from "../../../compose/types.ts";
import type { Interrupt } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import { packPaths } from "../../../local_tar.ts";
import { formatLines } from "../../../output/mod.ts";
import {
  coveringPaths,
  depthFor,
  editedParts,
  type EditPlan,
  lostFiles,
  planEdits,
  type Summary,
  summaryAfter,
} from "./edit_plan.ts";
import { listFolder, sourceOf, summarize } from "./local_folder.ts";
import { partName, type VolumePart } from "../../../../agent/spec/volume_parts.ts";

const SHOWN_PATHS = 3;

/** Options for bringing folders to their volumes. */
export interface FolderOptions {
  api: Api;
  interrupt: Interrupt;
  io: Pick<Io, "err">;
  /** Absolute paths of the folders and files whose edits may replace and delete what services have written. */
  overwritten: readonly string[];
  isDryRun?: boolean;
  /** Receives `DeployRequest.folder_versions`. Absent if no rollout follows. */
  folderVersions?: Record<string, string>;
}

/** Compares the files of a folder (`local`, summarized as `now`) with what was last sent (`base`). `edited` has the parts that differ. */
export async function findEdits(
  seed: VolumeSeed,
  { api, interrupt }: Pick<FolderOptions, "api" | "interrupt">,
): Promise<{ base: Summary; local: FolderFile[]; now: Summary; edited: Set<string>; version: string }> {
  const { volume, subpath, folder } = seed;
  const { signal } = interrupt;
  const stored = await api.client(FolderService).getSummary({ volume, subpath }, { signal })
    .catch(api.failure(`Cannot update volume "${volume}"`, interrupt));
  const base = { depth: stored.depth, parts: new Map(Object.entries(stored.parts)) };
  const local = listFolder(seed);
  const now = await summarize(local, { folder, depth: base.depth, known: base, signal });
  return { base, local, now, edited: editedParts(base, now), version: stored.version };
}

/** A folder compared with its volume. */
interface Comparison {
  /** See `FolderSummary.version`. */
  version: string;
  local: FolderFile[];
  now: Summary;
  /** The paths that were listed in the volume, and what is at and below them. */
  paths: string[];
  remote: FolderFile[];
  plan: EditPlan;
}

/** Plans the edits of a folder. Changes nothing. */
export async function compareFolder(
  seed: VolumeSeed,
  options: Pick<FolderOptions, "api" | "interrupt" | "overwritten">,
): Promise<Comparison> {
  const { base, local, now, edited, version } = await findEdits(seed, options);
  const deletes = seed.isReadOnly || options.overwritten.includes(sourceOf(seed));
  // A deploy from a clone must not read the whole database that it lacks.
  const paths = coveringPaths(deletes ? edited : edited.intersection(now.parts));
  const remote = paths.length === 0 ? [] : await listVolume({ ...seed, paths }, options);
  return { version, local, now, paths, remote, plan: planEdits(edited, { base, local, remote, deletes }) };
}

/** Sends what was edited in a folder since it was last sent. Sends nothing, with a warning, if a service has changed the same files. */
export async function sendEdits(seed: VolumeSeed, options: FolderOptions): Promise<void> {
  const { volume, folder } = seed;
  const source = sourceOf(seed);
  const { interrupt: { signal }, io, isDryRun } = options;
  const isOverwritten = options.overwritten.includes(source);
  const comparison = await compareFolder(seed, options);
  const { version, local, now, paths, plan } = comparison;
  const { folderVersions = {} } = options;
  folderVersions[partName(seed)] = version;
  if (plan.conflicts.length > 0 && !isOverwritten) {
    const advised = plan.retained.size === 0
      ? comparison
      : await compareFolder(seed, { ...options, overwritten: [source] });
    return await warnOfConflicts(
      { volume, source, plan: { ...advised.plan, conflicts: plan.conflicts } },
      options,
    );
  }
  if (plan.retained.size > 0) {
    const advice = seed.goesInPlace
      ? "delete them again once that folder has the live files"
      : `a deploy with --overwrite ${source} deletes them there too, with all that services wrote to them`;
    await io.err(formatLines([
      `note: ${source} lacks files that were sent earlier (at ${
        pathsText([...plan.retained.keys()])
      }), and the volume ${volume} keeps them; ` +
      `if you have deleted them on purpose, ${advice}`,
    ]));
  }
  if (paths.length === 0) return;
  const edits = editsOf(comparison, isOverwritten ? lostFiles(plan) : []);
  if (!isDryRun) {
    const summary = summaryAfter(now, plan) ??
      await summarize(local, { folder, depth: depthFor(local), known: now, signal });
    folderVersions[partName(seed)] = await updateVolume(
      { ...seed, baseVersion: version, summary, edits },
      options,
    );
  }
  if (edits === undefined) return;
  const counts = `${plan.sent.length + plan.newModes.length} new or edited, ${plan.removed.length} deleted`;
  const restart = plan.conflicts.length === 0 ? "; no service is restarted for this" : "";
  await io.err(
    formatLines([
      `${isDryRun ? "would update" : "updated"} volume ${volume} from ${source}: ${counts}${restart}`,
    ]),
  );
}

/** Says why the edits of a folder or file are not sent, and what `--overwrite` would destroy. */
export function warnOfConflicts(
  { volume, source, plan }: {
    volume: string;
    source: string;
    plan: Pick<EditPlan, "conflicts" | "replaced" | "removed">;
  },
  { io }: Pick<FolderOptions, "io">,
): Promise<void> {
  return io.err(formatLines([
    `warning: the edits of ${source} are not sent: the volume ${volume} has its own version of ${
      pathsText(plan.conflicts)
    }; ` +
    `a deploy with --overwrite ${source} sends them, which ${
      lossText(plan)
    } there, and removes what services wrote to them`,
  ]));
}

/** Returns what a volume has at and below some paths, with the digests of the contents. */
export async function listVolume(
  { volume, subpath, paths }: VolumePart & { paths: string[] },
  { api, interrupt }: Pick<FolderOptions, "api" | "interrupt">,
): Promise<FolderFile[]> {
  const request = { volume, subpath, paths };
  const messages = await Array.fromAsync(api.client(FolderService).listFiles(request, interrupt.callOptions))
    .catch(api.failure(`Cannot read volume "${volume}"`, interrupt));
  return messages.flatMap(({ files }) => files);
}

/** Returns undefined if nothing changes. Covers only the paths that change, because services may be writing to the others. */
function editsOf({ paths: listed, remote, plan }: Comparison, kept: FolderFile[]): Edits | undefined {
  const { sent, removed, newModes } = plan;
  const changed = [...sent, ...removed, ...newModes];
  if (changed.length === 0) return undefined;
  const around = (
    { path }: FolderFile,
  ) => [".", ...path.split("/").map((_, at, all) => all.slice(0, at + 1).join("/"))];
  const paths = new Set(listed).intersection(new Set(changed.flatMap(around)));
  const stamp = digestOfFiles(remote.filter((file) => around(file).some((path) => paths.has(path))), "stamp");
  return { paths: [...paths], stamp, sent, removed, newModes, kept, replacesData: plan.conflicts.length > 0 };
}

/** See the message `UpdateFolderRequest`. */
interface Edits {
  paths: string[];
  stamp: string;
  sent: readonly FolderFile[];
  removed: readonly FolderFile[];
  newModes: readonly FolderFile[];
  kept: readonly FolderFile[];
  replacesData?: boolean;
}

/** Stores the summary of a folder, after its edits if there are any, and returns its version. `node` names the node of a volume that was just created. */
export async function updateVolume(
  { volume, subpath, folder, node, baseVersion, summary: { depth, parts }, edits }:
    & Pick<VolumeSeed, "volume" | "subpath" | "folder">
    & {
      node?: string;
      baseVersion?: string;
      summary: Summary;
      edits?: Edits;
    },
  { api, interrupt, io, folderVersions }: FolderOptions,
): Promise<string> {
  async function* messages() {
    const summary = { depth, parts: Object.fromEntries(parts), isProvisional: folderVersions !== undefined };
    const { paths, stamp, replacesData } = edits ?? {};
    yield {
      request: {
        case: "start" as const,
        value: { volume, subpath, node, summary, paths, stamp, baseVersion, replacesData },
      },
    };
    if (edits === undefined) return;
    for (const { path } of edits.removed) yield { request: { case: "removed" as const, value: path } };
    for (const { path } of edits.kept) yield { request: { case: "kept" as const, value: path } };
    for (const { path, mode } of edits.newModes) {
      yield { request: { case: "newMode" as const, value: { path, mode } } };
    }
    for await (
      const value of packPaths(folder, {
        paths: edits.sent.map(({ path }) => path).sort(),
        signal: interrupt.signal,
      })
    ) {
      yield { request: { case: "data" as const, value } };
    }
    yield { request: { case: "end" as const, value: true } };
  }
  const { keptVolume, version, undoProblem } = await api.client(FolderService).update(
    messages(),
    interrupt.callOptions,
  ).catch(
    api.failure(`Cannot update volume "${volume}"`, interrupt),
  );
  if (undoProblem !== "") {
    await io.err(
      formatLines([
        `warning: neither a failure nor a rollback will undo the edits of ${folder}: ${undoProblem}`,
      ]),
    );
  }
  if (keptVolume !== "") {
    await io.err(formatLines([
      `the old files of ${volume} are kept for a week; "hypercore volume export ${keptVolume} > old.tar" fetches them`,
    ]));
  }
  return version;
}

/** Describes what a plan destroys, such as `replaces 1 file ("a") and deletes 2 files ("b", "c")`. */
export function lossText({ replaced, removed }: Pick<EditPlan, "replaced" | "removed">): string {
  return Object.entries({ replaces: replaced, deletes: removed }).flatMap(([verb, files]) => {
    const paths = files.filter(({ type }) => type !== "d").map(({ path }) => path);
    return paths.length === 0
      ? []
      : `${verb} ${paths.length} ${paths.length === 1 ? "file" : "files"} (${pathsText(paths)})`;
  }).join(" and ") || "deletes no file";
}

/** Lists the first few paths, and counts the others. */
export function pathsText(paths: readonly string[]): string {
  const more = paths.length > SHOWN_PATHS ? ` and ${paths.length - SHOWN_PATHS} more` : "";
  return paths.slice(0, SHOWN_PATHS).map((path) => `"${path}"`).join(", ") + more;
}
