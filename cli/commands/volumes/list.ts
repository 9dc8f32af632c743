import { withDirectoryPaths } from "../../../runtime/lib/wording/directory_names.ts";
import {
  type Volume,
  type VolumeOperation,
  VolumeService,
} from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { type Api, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import {
  formatAge,
  formatBytes,
  formatLines,
  formatTable,
  formatTime,
  printable,
  terminalWidth,
} from "../../output/mod.ts";
import { operationLines } from "../../client/operations.ts";
import { remainingSeconds } from "../../../runtime/lib/wording/progress_text.ts";
import {
  groupSimilar,
  mergeSentences,
  MIN_MERGED,
  someOf,
  withoutSubject,
} from "../../../runtime/lib/wording/repeats.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { directoryPaths, findVolume } from "./paths.ts";

/** Runs `hypercore volume list`. Prints the volumes of all nodes. */
export async function volumeList(options: ClientOptions & { json?: true }, io: Io): Promise<number> {
  const { volumes, operations, isComplete } = await read(
    connectApi(options, io),
    { name: "", sizes: false },
    io,
  );
  if (options.json) {
    await io.out(`${JSON.stringify(volumes.map((volume) => volumeJson(volume, operations)), null, 2)}\n`);
  } else {
    const paths = directoryPaths(volumes);
    const shown = volumes.toSorted((a, b) => compareTexts(a.folder || a.name, b.folder || b.name));
    const lines = [...copyLines(shown), ...operationLines(operations)];
    await io.out(volumeTable(shown, terminalWidth(io)));
    await io.out(
      formatLines(lines.map((line) => withDirectoryPaths(line, paths))),
    );
  }
  return isComplete ? exitCode.ok : exitCode.failed;
}

/** Runs `hypercore volume inspect NAME`. Prints all data about a volume, including its size, as JSON. */
export async function volumeInspect(given: string, options: ClientOptions, io: Io): Promise<number> {
  const name = await findVolume(given, { options, io });
  const { volumes, operations, isComplete } = await read(connectApi(options, io), { name, sizes: true }, io);
  if (volumes.length === 0) throw new CommandError(`Cannot find volume "${printable(name)}": no node has it`);
  await io.out(
    volumes.map((volume) => `${JSON.stringify(volumeJson(volume, operations), null, 2)}\n`).join(""),
  );
  return isComplete ? exitCode.ok : exitCode.failed;
}

async function read(api: Api, request: { name: string; sizes: boolean }, io: Io) {
  // No timeout when sizes are requested, because measuring an unmirrored volume visits every file.
  const answer = await api.client(VolumeService).list(request, { timeoutMs: request.sizes ? 0 : undefined })
    .catch(api.failure("Cannot list volumes"));
  const missing = Object.entries(answer.missing);
  for (const [node, reason] of missing) {
    await io.err(
      `hypercore: the volumes of node ${printable(node)} could not be listed: ${printable(reason)}\n`,
    );
  }
  return { ...answer, isComplete: missing.length === 0 };
}

/**
 * Formats the table of volumes. With many mirrored volumes, it gets a column with the number of in-sync
 * copies, because the summary lines then name only some volumes.
 */
function volumeTable(volumes: readonly Volume[], width: number | undefined): string {
  const hasCopies = volumes.filter(({ wantedCopies }) => wantedCopies > 0).length >= MIN_MERGED;
  const inSync = ({ copies, wantedCopies }: Volume) =>
    wantedCopies === 0 ? "" : `${copies.filter(({ state }) => state === "in sync").length}/${wantedCopies}`;
  return formatTable(
    ["NAME", "NODE", "WORKLOAD", "PATH", "BACKUP", ...hasCopies ? ["COPIES"] : [], "STATUS"],
    volumes.map((volume) => [
      volume.folder || volume.name,
      volume.node,
      volume.workload,
      volume.target,
      volume.backups.length === 0 ? "" : formatAge(Date.now() - Number(volume.backups.at(-1)!.atMs)),
      ...hasCopies ? [inSync(volume)] : [],
      statusOf(volume),
    ]),
    { width, optional: ["WORKLOAD", "BACKUP", "PATH"] },
  );
}

function statusOf(volume: Pick<Volume, "id" | "node" | "usedBy" | "problem" | "restoredAtMs">): string {
  const { id, node, usedBy, problem } = volume;
  // Show the id of a removed volume, because another volume may now have its name.
  if (node === "") return `${problem}, id ${id}`;
  const status = problem || (usedBy === "" ? "free" : "in use");
  return volume.restoredAtMs === 0n ? status : `${status}, restored as of ${restoreTime(volume)}`;
}

/**
 * Returns the lines of output that describe the volumes' copies, snapshot support, replication method and
 * warnings. Volumes with the same state share a line.
 */
function copyLines(volumes: readonly Volume[]): string[] {
  const images = volumes.filter(({ wantedCopies, snapshots }) => wantedCopies > 0 || snapshots);
  const statesOf = ({ copies }: Volume) => copies.map(({ node, state }) => `${node} ${state}`).sort();
  const warnings = volumes.flatMap(({ name, warnings }) => warnings.map((text) => ({ name, text })));
  return [
    ...groupSimilar(
      images,
      (each) => `${each.wantedCopies} ${each.hasSpare} ${each.minCopies} ${statesOf(each)}`,
    ).map(
      (same) => {
        const [{ name, copies, wantedCopies, minCopies, hasSpare }] = same;
        const isOne = same.length === 1;
        const sizes = new Set(
          same.map(({ grows, capacityBytes }) =>
            grows ? ", grows by itself" : ` of ${formatBytes(Number(capacityBytes))}`
          ),
        );
        const size = sizes.size === 1 ? [...sizes][0] : "";
        const who = isOne ? name : `each of ${someOf(same.map(({ name }) => name))}`;
        if (wantedCopies === 0) return `${who} (a disk image${size}): has snapshots`;
        const states = isOne
          ? copies.map(({ node, state, progress }) =>
            `${node} ${state}${state === "catching up" ? ` (${Math.floor(100 * progress)} %)` : ""}`
          )
          : statesOf(same[0]);
        const minimum = minCopies > 1 ? `, writes need ${minCopies}` : "";
        const count = hasSpare ? `${wantedCopies - 1} copies and a spare` : `${wantedCopies} copies`;
        return `${who} (${count}${size}${minimum}): ${states.join(", ") || "not mirrored yet"}`;
      },
    ),
    ...mergeSentences(
      images.filter(({ dataPath }) => dataPath !== "")
        .map(({ name, dataPath, dataPathReason }) =>
          `${name} has the ${dataPath} path${
            dataPath === "two-trip" ? ", with slower mirrored writes" : ""
          }: ${dataPathReason}`
        ),
    ),
    ...groupSimilar(warnings, ({ name, text }) => withoutSubject(text, name)).map((same) => {
      const [{ name, text }] = same;
      return `${someOf(same.map(({ name }) => name))}: ${
        same.length === 1 ? text : withoutSubject(text, name)
      }`;
    }),
  ];
}

function restoreTime({ restoredAtMs }: Pick<Volume, "restoredAtMs">): string | undefined {
  return restoredAtMs === 0n ? undefined : formatTime(restoredAtMs);
}

function volumeJson(
  { id, name, node, anonymous, createdAtMs, sizeBytes, ...rest }: Volume,
  operations: readonly VolumeOperation[],
) {
  const own = operations.filter(({ volume }) => volume === name);
  return {
    id,
    name,
    node,
    anonymous,
    createdAt: formatTime(createdAtMs),
    workload: rest.workload || undefined,
    target: rest.target || undefined,
    usedBy: rest.usedBy || undefined,
    path: rest.path || undefined,
    folder: rest.folder || undefined,
    sizeBytes: sizeBytes === undefined ? undefined : Number(sizeBytes),
    problem: rest.problem || undefined,
    restoredAt: restoreTime(rest),
    ...(rest.snapshots &&
      {
        snapshots: true,
        capacityBytes: Number(rest.capacityBytes),
        grows: rest.grows,
        warnings: rest.warnings,
      }),
    ...(rest.wantedCopies > 0 && {
      wantedCopies: rest.wantedCopies,
      minCopies: rest.minCopies || 1,
      hasSpare: rest.hasSpare || undefined,
      hasDefaultMinimum: rest.hasDefaultMinimum || undefined,
      capacityBytes: Number(rest.capacityBytes),
      grows: rest.grows,
      copies: rest.copies.map(({ node, state, progress }) => ({
        node,
        state,
        ...(state === "catching up" && { progress }),
      })),
      dataPath: rest.dataPath || undefined,
      dataPathReason: rest.dataPathReason || undefined,
      warnings: rest.warnings,
    }),
    operations: own.length > 0 ? own.map(operationJson) : undefined,
    backups: rest.backups.map(({ atMs, nodes }) => ({ at: formatTime(atMs), nodes })),
  };
}

function operationJson(operation: VolumeOperation) {
  const { kind, node, doneBytes, totalBytes, bytesPerSecond } = operation;
  return {
    kind,
    node,
    doneBytes,
    totalBytes: totalBytes || undefined,
    bytesPerSecond,
    remainingSeconds: remainingSeconds(operation),
  };
}
