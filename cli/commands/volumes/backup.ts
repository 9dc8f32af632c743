import { BackupService } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { apiError, connectApi } from "../../client/mod.ts";
import { exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/printable.ts";

/** Runs `hypercore volume backup NAME`. */
export async function volumeBackup(
  volume: string,
  options: ClientOptions & { node?: string; json?: true },
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const call = { signal: interrupt.signal, timeoutMs: 0 };
  const { atMs, nodes } = await api.client(BackupService).create({ volume, node: options.node }, call).catch(
    (error) => {
      const action = `Cannot back up volume "${printable(volume)}"`;
      throw interrupt.error(action, () => apiError(action, api, error));
    },
  );
  const at = timeText(atMs);
  await io.out(
    options.json ? `${JSON.stringify({ volume, at, nodes })}\n` : `${at} on ${nodes.join(", ")}\n`,
  );
  return exitCode.ok;
}

/** Runs `hypercore volume restore NAME`. Prints the name of the new volume. */
export async function volumeRestore(
  volume: string,
  options: ClientOptions & { at?: number; as?: string; node?: string; json?: true },
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const request = { volume, atMs: BigInt(options.at ?? 0), newName: options.as, node: options.node };
  const call = { signal: interrupt.signal, timeoutMs: 0 };
  const restored = await api.client(BackupService).restore(request, call).catch((error) => {
    const action = `Cannot restore volume "${printable(volume)}"`;
    throw interrupt.error(action, () => apiError(action, api, error));
  });
  const { volume: name, node } = restored;
  const at = timeText(restored.atMs);
  await io.out(options.json ? `${JSON.stringify({ name, node, at })}\n` : `${name}\n`);
  if (!options.json) await io.err(`as of ${at}, on ${node}\n`);
  return exitCode.ok;
}

/** Runs `hypercore volume remove NAME --backups`. Deletes the backups, but not the volume. */
export async function removeBackups(
  volume: string,
  options: ClientOptions & { json?: true },
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  await api.client(BackupService).removeAll({ volume }, { timeoutMs: 0 }).catch((error) => {
    throw apiError(`Cannot delete the backups of volume "${printable(volume)}"`, api, error);
  });
  await io.out(options.json ? `${JSON.stringify({ name: volume })}\n` : `${volume}\n`);
  return exitCode.ok;
}

function timeText(ms: bigint): string {
  return new Date(Number(ms)).toISOString();
}
