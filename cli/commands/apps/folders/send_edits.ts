import { digestOfFiles, type FolderFile } from "../../../../agent/storage/volumes/core/folder_files.ts";
import { FolderService } from "../../../../proto/gen/hypercore/v1/folder_pb.ts";
import type { Api } from "../../../client/mod.ts";
import type { VolumeSeed } from "../../../compose/types.ts";
import type { Interrupt } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import { packPaths } from "../../../local_tar.ts";
import { formatLines } from "../../../output/mod.ts";
import { coveringPaths, depthFor, editedParts, planEdits, type Summary } from "./edit_plan.ts";
import { listFolder, sourceOf, summarize } from "./local_folder.ts";

const SHOWN_PATHS = 3;

/** Options for bringing folders to their volumes. */
export interface FolderOptions {
  api: Api;
  interrupt: Interrupt;
  io: Pick<Io, "err">;
  /** Absolute paths of the folders whose edits may destroy data in their volumes. */
  overwritten: readonly string[];
  isDryRun?: boolean;
}

/** Compares the files of a folder (`local`, summarized as `now`) with what was last sent (`base`). `edited` has the parts that differ. */
export async function findEdits(
  seed: VolumeSeed,
  { api, interrupt }: Pick<FolderOptions, "api" | "interrupt">,
): Promise<{ base: Summary; local: FolderFile[]; now: Summary; edited: Set<string> }> {
  const { volume, folder } = seed, { signal } = interrupt;
  const stored = await api.client(FolderService).getSummary({ volume }, { signal })
    .catch(api.failure(`Cannot update volume "${volume}"`, interrupt));
  const base = { depth: stored.depth, parts: new Map(Object.entries(stored.parts)) };
  const local = listFolder(seed);
  const now = await summarize(local, { folder, depth: base.depth, known: base, signal });
  return { base, local, now, edited: editedParts(base, now) };
}

/** Sends what was edited in a folder since it was last sent. Sends nothing, with a warning, if that could destroy data. */
export async function sendEdits(seed: VolumeSeed, options: FolderOptions): Promise<void> {
  const { volume, folder } = seed,
    { api, interrupt, io, isDryRun } = options,
    { signal, callOptions } = interrupt;
  const client = api.client(FolderService),
    failure = api.failure(`Cannot update volume "${volume}"`, interrupt);
  const { base, local, now, edited } = await findEdits(seed, options), source = sourceOf(seed);
  if (edited.size === 0) return;
  const paths = coveringPaths(edited);
  const remote = (await Array.fromAsync(client.listFiles({ volume, paths }, callOptions)).catch(failure))
    .flatMap(({ files }) => files);
  const { sent, removed, conflicts } = planEdits(edited, { base, local, remote });
  const risk = conflicts.length > 0
    ? `${pathsText(conflicts)} changed in the volume ${volume} too`
    : !seed.isReadOnly && removed.length > 0
    ? `they delete ${
      pathsText(removed.map(({ path }) => path))
    }, of which the volume ${volume} may have the only copy`
    : undefined;
  if (risk !== undefined && !options.overwritten.includes(source)) {
    return await io.err(
      formatLines([
        `warning: the edits of ${source} are not sent: ${risk}; to send them, deploy with --overwrite ${source}`,
      ]),
    );
  }
  const hasChanges = sent.length + removed.length > 0;
  if (!isDryRun) {
    const summary = await summarize(local, { folder, depth: depthFor(local), known: now, signal });
    const edits = hasChanges ? { paths, stamp: digestOfFiles(remote, "stamp"), sent, removed } : undefined;
    await updateVolume({ ...seed, summary, edits }, options);
  }
  if (!hasChanges) return;
  await io.err(formatLines([
    `${
      isDryRun ? "would update" : "updated"
    } volume ${volume} from ${source}: ${sent.length} new or edited, ${removed.length} deleted; no service is restarted for this`,
  ]));
}

/** See the message `UpdateFolderStart`. */
interface Edits {
  paths: string[];
  stamp: string;
  sent: readonly FolderFile[];
  removed: readonly FolderFile[];
}

/** Stores the summary of a folder, after its edits if there are any. `node` names the node of a volume that was just created. */
export async function updateVolume(
  { volume, folder, node, summary: { depth, parts }, edits }: VolumeSeed & {
    node?: string;
    summary: Summary;
    edits?: Edits;
  },
  { api, interrupt }: FolderOptions,
): Promise<void> {
  async function* messages() {
    const summary = { depth, parts: Object.fromEntries(parts) };
    yield {
      request: {
        case: "start" as const,
        value: { volume, node, summary, paths: edits?.paths, stamp: edits?.stamp },
      },
    };
    if (edits === undefined) return;
    for (const { path } of edits.removed) yield { request: { case: "removed" as const, value: path } };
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
  await api.client(FolderService).update(messages(), interrupt.callOptions).catch(
    api.failure(`Cannot update volume "${volume}"`, interrupt),
  );
}

function pathsText(paths: readonly string[]): string {
  const more = paths.length > SHOWN_PATHS ? ` and ${paths.length - SHOWN_PATHS} more` : "";
  return paths.slice(0, SHOWN_PATHS).map((path) => `"${path}"`).join(", ") + more;
}
