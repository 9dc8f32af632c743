import type { Client } from "@connectrpc/connect";
import { intervalText } from "../../../runtime/lib/text.ts";
import { OffsiteService, type OffsiteStatusResponse } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { apiError, CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { readTarget, type TargetFlags } from "./offsite_target.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/printable.ts";

type Options = ClientOptions & { json?: true };

/** Maximum length of a printed target or problem. */
const MAX_TEXT_LENGTH = 2_000;

/** Runs `hypercore offsite set [TARGET]`. Prints a new recovery key, and nothing else, to standard output. */
export async function offsiteSet(
  url: string | undefined,
  options: Options & TargetFlags & { every?: number; keep?: number; keepDaily?: number; takeOver?: boolean },
  io: Io,
): Promise<number> {
  const { every: everySeconds, keep, keepDaily, takeOver } = options;
  const request = { target: await readTarget(url, options, io), everySeconds, keep, keepDaily, takeOver };
  const { status, newRecoveryKey } = await call(
    { ...options, action: "Cannot set the offsite target", io },
    (client, long) => client.set(request, long),
  );
  if (options.json) {
    await io.out(`${JSON.stringify({ ...statusJson(status!), recoveryKey: newRecoveryKey || undefined })}\n`);
    return exitCode.ok;
  }
  const next = 'The next backup begins in a minute; "hypercore offsite backup" makes one now.';
  await io.err(`The cluster is backed up to ${printable(status!.target, MAX_TEXT_LENGTH)}. ${next}\n`);
  if (newRecoveryKey === "") return exitCode.ok;
  await io.err(
    "Keep this recovery key outside the cluster, with the target and its credentials. " +
      "Without it, nobody can read the backups:\n",
  );
  await io.out(`${newRecoveryKey}\n`);
  return exitCode.ok;
}

/** Runs `hypercore offsite status`. Fails without a target, and if the latest backup has a problem or is late. */
export async function offsiteStatus(options: Options, io: Io): Promise<number> {
  const status = await call(
    { ...options, action: "Cannot show the offsite backups", io },
    (client) => client.status({}, { timeoutMs: CALL_TIMEOUT_MS }),
  );
  if (status.target === "") throw new CommandError('no offsite target is set; "offsite set TARGET" sets one');
  const json = statusJson(status);
  const { target, everySeconds, keep, keepDaily, completeAt, late, problem, backups } = json;
  const lines = {
    target,
    every: intervalText(everySeconds),
    keeps: `the newest ${keep}, and the last one of ${keepDaily} days`,
    backups: backups.length === 0 ? "none" : `${backups.length}, the oldest of ${backups[0]}`,
    complete: `${completeAt ?? "none yet"}${late ? " (late)" : ""}`,
    ...problem && { problem },
  };
  await io.out(
    options.json ? `${JSON.stringify(json, null, 2)}\n` : Object.entries(lines)
      .map(([name, text]) => `${name.padEnd(10)}${printable(text, MAX_TEXT_LENGTH)}\n`).join(""),
  );
  return late || problem ? exitCode.failed : exitCode.ok;
}

/** Runs `hypercore offsite backup`. */
export async function offsiteBackup(options: Options, io: Io): Promise<number> {
  const { atMs, volumes, images } = await call(
    { ...options, action: "Cannot back up the cluster", io },
    (client, long) => client.backUp({}, long),
  );
  const at = timeText(atMs);
  await io.out(`${options.json ? JSON.stringify({ at, volumes, images }) : at}\n`);
  return exitCode.ok;
}

/** Runs `hypercore offsite restore NAME`. Prints the name of the new volume. */
export async function offsiteRestore(
  volume: string,
  options: Options & { at?: number; as?: string },
  io: Io,
): Promise<number> {
  const { volume: name, node, atMs } = await call(
    { ...options, action: `Cannot restore volume "${printable(volume)}"`, io },
    (client, long) => client.restore({ volume, atMs: BigInt(options.at ?? 0), newName: options.as }, long),
  );
  const at = timeText(atMs);
  await io.out(options.json ? `${JSON.stringify({ name, node, at })}\n` : `${name}\n`);
  if (!options.json) await io.err(`as of ${at}, on ${node}\n`);
  return exitCode.ok;
}

/** Runs `hypercore offsite key`. */
export async function offsiteKey(options: Options, io: Io): Promise<number> {
  const { recoveryKey } = await call(
    { ...options, action: "Cannot show the recovery key", io },
    (client) => client.showKey({}, { timeoutMs: CALL_TIMEOUT_MS }),
  );
  await io.out(`${options.json ? JSON.stringify({ recoveryKey }) : recoveryKey}\n`);
  return exitCode.ok;
}

/** Runs `hypercore offsite remove`. */
export async function offsiteRemove(options: Options, io: Io): Promise<number> {
  const { target } = await call(
    { ...options, action: "Cannot remove the offsite target", io },
    (client) => client.remove({}, { timeoutMs: CALL_TIMEOUT_MS }),
  );
  await io.out(`${options.json ? JSON.stringify({ target }) : printable(target, MAX_TEXT_LENGTH)}\n`);
  return exitCode.ok;
}

/** Calls the service. `work` receives the options for a call without a deadline, which an interrupt ends. Throws CommandError. */
export async function call<T>(
  { action, io, ...options }: ClientOptions & { action: string; io: Io },
  work: (
    client: Client<typeof OffsiteService>,
    long: { signal: AbortSignal; timeoutMs: number },
  ) => Promise<T>,
): Promise<T> {
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  return await work(api.client(OffsiteService), { signal: interrupt.signal, timeoutMs: 0 }).catch((error) => {
    throw interrupt.error(action, () => apiError(action, api, error));
  });
}

export function timeText(ms: bigint): string {
  return new Date(Number(ms)).toISOString();
}

function statusJson({ target, everySeconds, keep, keepDaily, ...status }: OffsiteStatusResponse) {
  return {
    target,
    everySeconds,
    keep,
    keepDaily,
    completeAt: status.completeAtMs === 0n ? undefined : timeText(status.completeAtMs),
    late: status.isLate,
    problem: status.problem || undefined,
    backups: status.backupsAtMs.map(timeText),
  };
}
