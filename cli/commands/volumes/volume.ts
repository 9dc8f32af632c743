import { type Volume, VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { type Api, apiError, CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/printable.ts";
import { formatAge, formatTable, terminalWidth } from "../../output/mod.ts";

/** Runs `hypercore volume list`. Prints the volumes of all nodes. */
export async function volumeList(options: ClientOptions & { json?: true }, io: Io): Promise<number> {
  const { volumes, isComplete } = await read(connectApi(options, io), { name: "", sizes: false }, io);
  if (options.json) await io.out(`${JSON.stringify(volumes.map(volumeJson), null, 2)}\n`);
  else {
    await io.out(formatTable(
      ["NAME", "NODE", "WORKLOAD", "PATH", "BACKUP", "STATUS"],
      volumes.map(({ name, node, workload, target, backups, ...volume }) => [
        name,
        node,
        workload,
        target,
        backups.length === 0 ? "" : formatAge(Date.now() - Number(backups.at(-1)!.atMs)),
        statusOf({ ...volume, node }),
      ]),
      { width: terminalWidth(io), optional: ["WORKLOAD", "BACKUP", "PATH"] },
    ));
  }
  return isComplete ? exitCode.ok : exitCode.failed;
}

/** Runs `hypercore volume inspect NAME`. Prints all data about a volume, including its size, as JSON. */
export async function volumeInspect(name: string, options: ClientOptions, io: Io): Promise<number> {
  const { volumes, isComplete } = await read(connectApi(options, io), { name, sizes: true }, io);
  if (volumes.length === 0) throw new CommandError(`Cannot find volume "${printable(name)}": no node has it`);
  await io.out(volumes.map((volume) => `${JSON.stringify(volumeJson(volume), null, 2)}\n`).join(""));
  return isComplete ? exitCode.ok : exitCode.failed;
}

/** Runs `hypercore volume remove NAME`. */
export async function volumeRemove(
  name: string,
  options: ClientOptions & { node?: string; lost?: true; json?: true },
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  const request = { name, node: options.node, lost: options.lost };
  await api.client(VolumeService).remove(request, { timeoutMs: REMOVE_TIMEOUT_MS }).catch((error) => {
    throw apiError(`Cannot remove volume "${name}"`, api, error);
  });
  await io.out(options.json ? `${JSON.stringify({ name })}\n` : `${name}\n`);
  return exitCode.ok;
}

/** Runs `hypercore volume acknowledge NAME`. */
export async function volumeAcknowledge(
  name: string,
  options: ClientOptions & { json?: true },
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  await api.client(VolumeService).acknowledge({ name }, { timeoutMs: CALL_TIMEOUT_MS }).catch((error) => {
    throw apiError(`Cannot acknowledge the restore of volume "${printable(name)}"`, api, error);
  });
  await io.out(options.json ? `${JSON.stringify({ name })}\n` : `${name}\n`);
  return exitCode.ok;
}

/** Timeout for removing a volume, milliseconds. Long, because a volume can have millions of files. */
const REMOVE_TIMEOUT_MS = 10 * 60_000;

async function read(api: Api, request: { name: string; sizes: boolean }, io: Io) {
  const answer = await api.client(VolumeService).list(request, { timeoutMs: CALL_TIMEOUT_MS }).catch(
    (error) => {
      throw apiError("Cannot list volumes", api, error);
    },
  );
  const missing = Object.entries(answer.missing);
  for (const [node, reason] of missing) {
    await io.err(`hypercore: the volumes of ${printable(node)} are missing: ${printable(reason)}\n`);
  }
  return { volumes: answer.volumes, isComplete: missing.length === 0 };
}

function statusOf(volume: Pick<Volume, "id" | "node" | "usedBy" | "problem" | "restoredAtMs">): string {
  const { id, node, usedBy, problem } = volume;
  // The name of a removed volume may belong to another one.
  if (node === "") return `${problem}, id ${id}`;
  const status = problem || (usedBy === "" ? "free" : "in use");
  return volume.restoredAtMs === 0n ? status : `${status}, restored as of ${restoreTime(volume)}`;
}

function restoreTime({ restoredAtMs }: Pick<Volume, "restoredAtMs">): string | undefined {
  return restoredAtMs === 0n ? undefined : new Date(Number(restoredAtMs)).toISOString();
}

function volumeJson({ id, name, node, anonymous, createdAtMs, sizeBytes, ...rest }: Volume) {
  return {
    id,
    name,
    node,
    anonymous,
    createdAt: new Date(Number(createdAtMs)).toISOString(),
    workload: rest.workload || undefined,
    target: rest.target || undefined,
    usedBy: rest.usedBy || undefined,
    path: rest.path || undefined,
    sizeBytes: sizeBytes === undefined ? undefined : Number(sizeBytes),
    problem: rest.problem || undefined,
    restoredAt: restoreTime(rest),
    backups: rest.backups.map(({ atMs, nodes }) => ({ at: new Date(Number(atMs)).toISOString(), nodes })),
  };
}
