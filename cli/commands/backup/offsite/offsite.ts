import type { MessageInitShape } from "@bufbuild/protobuf";
import { MAX_CREDENTIAL_BYTES } from "../../../../agent/operations/offsite/limits.ts";
import { parseTargetAddress, type Target } from "../../../../agent/operations/offsite/target.ts";
import { howToSave } from "../../../../agent/spec/directories.ts";
import {
  ImageDecision,
  type MissingImage,
  OffsiteService,
  type OffsiteStatusResponse,
  type RecoverOutcome,
  type RecoverRequestSchema,
} from "../../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { compareTexts, intervalText } from "../../../../runtime/lib/text.ts";
import { normalizePem } from "../../../../runtime/lib/text_files/credentials.ts";
import { decodeText, NUL_REASON } from "../../../../runtime/lib/text_files/decode.ts";
import { forEachEntry } from "../../../../runtime/lib/text_files/entries.ts";
import { apiError, connectApi } from "../../../client/mod.ts";
import { RESTORING, showProgress } from "../../../client/operations.ts";
import { CommandError, exitCode, UsageError } from "../../../exit.ts";
import { isConfirmed, readAll, readHidden } from "../../../input.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import { requireConfirmation } from "../../../output/confirmation.ts";
import { printDone } from "../../../output/done.ts";
import { formatLines, formatTime, printable } from "../../../output/mod.ts";
import { orUsageError } from "../../../parse/values.ts";
import { findVolume } from "../../volumes/paths.ts";

type Options = ClientOptions & { json?: true };

/** Maximum length of a printed target or problem. */
const MAX_TEXT_LENGTH = 2_000;

/**
 * Runs `hypercore backup offsite set [TARGET]`. Prints a new recovery key, and nothing else, to standard
 * output.
 */
export async function offsiteSet(
  url: string | undefined,
  options: Options & TargetFlags & { every?: number; keep?: number; keepDaily?: number; takeOver?: boolean },
  io: Io,
): Promise<void> {
  const { every: everySeconds, keep, keepDaily, takeOver } = options;
  const request = { target: await readTarget(url, options, io), everySeconds, keep, keepDaily, takeOver };
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const { status, newRecoveryKey } = await api.client(OffsiteService).set(request, interrupt.callOptions)
    .catch(api.failure("Cannot set the offsite target", interrupt));
  if (options.json) {
    await io.out(`${JSON.stringify({ ...statusJson(status!), recoveryKey: newRecoveryKey || undefined })}\n`);
    return;
  }
  const next = 'The next backup begins in a minute; "hypercore backup offsite backup" makes one now.';
  await io.err(`The cluster is backed up to ${printable(status!.target, MAX_TEXT_LENGTH)}. ${next}\n`);
  await warnOfUnprotected(status!, io);
  if (newRecoveryKey === "") return;
  await io.err(
    "Keep this recovery key outside the cluster, with the target and its credentials. " +
      "Without it, nobody can read the backups:\n",
  );
  await io.out(`${newRecoveryKey}\n`);
}

/**
 * Runs `hypercore backup offsite status`. Fails if no target is set, if the target is damaged, or if the
 * latest backup has a problem, is overdue or lacks a path.
 */
export async function offsiteStatus(options: Options, io: Io): Promise<number> {
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const status = await api.client(OffsiteService).status({}, { signal: interrupt.signal })
    .catch(api.failure("Cannot show the offsite backups", interrupt));
  if (status.target === "") {
    throw new CommandError('no offsite target is set; "backup offsite set TARGET" sets one');
  }
  const json = statusJson(status);
  const { target, everySeconds, keep, keepDaily, completeAt, verifiedAt, late, problem, backups } = json;
  const lines = {
    target,
    every: intervalText(everySeconds),
    keeps: `the newest ${keep}, and one per day for ${keepDaily} days`,
    verified: verifiedAt ?? "not yet",
    backups: backups.length === 0 ? "none" : `${backups.length}, the oldest from ${backups[0]}`,
    complete: `${completeAt ?? "none yet"}${late ? " (late)" : ""}`,
    ...problem && { problem },
  };
  await io.out(
    options.json ? `${JSON.stringify(json, null, 2)}\n` : Object.entries(lines)
      .map(([name, text]) => `${name.padEnd(10)}${printable(text, MAX_TEXT_LENGTH)}\n`).join(""),
  );
  await warnOfUnprotected(status, io);
  return late || problem || status.unprotected.length > 0 ? exitCode.failed : exitCode.ok;
}

async function warnOfUnprotected(
  { unprotected }: Pick<OffsiteStatusResponse, "unprotected">,
  io: Io,
): Promise<void> {
  for (const [application, all] of Map.groupBy(unprotected, ({ application }) => application)) {
    const paths = all.map(({ path }) => path);
    const lack = `offsite backups do not include ${paths.join(", ")} of ${application}`;
    await io.err(formatLines([`warning: ${lack}; as root in its project directory, ${howToSave(paths[0])}`]));
  }
}

/** Runs `hypercore backup offsite backup`. Also fails if the backup was stored, but lacks a path that a service writes to. */
export async function offsiteBackup(options: Options, io: Io): Promise<void> {
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  await using _progress = showProgress(api, { io, kinds: ["backup", "upload"] });
  const { atMs, volumes, images, unprotected } = await api.client(OffsiteService).backUp(
    {},
    interrupt.callOptions,
  )
    .catch(api.failure("Cannot back up the cluster", interrupt));
  const at = formatTime(atMs);
  const paths = unprotected.map(({ application, path }) => ({ application, path }));
  await io.out(`${options.json ? JSON.stringify({ at, volumes, images, unprotected: paths }) : at}\n`);
  if (unprotected.length > 0) {
    await warnOfUnprotected({ unprotected }, io);
    throw new CommandError("The offsite backup is stored, but it lacks these paths");
  }
  await printDone("Backed up the cluster to the offsite target.", io, options);
}

/** Runs `hypercore backup offsite restore NAME`. Prints the name of the new volume. */
export async function offsiteRestore(
  given: string,
  options: Options & { at?: number; as?: string },
  io: Io,
): Promise<void> {
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  await using _progress = showProgress(api, { io, kinds: ["restore"] });
  const volume = await findVolume(given, { options, io });
  const request = { volume, atMs: BigInt(options.at ?? 0), newName: options.as };
  const { volume: name, node, atMs } = await api.client(OffsiteService).restore(
    request,
    interrupt.callOptions,
  )
    .catch(api.failure(`Cannot restore volume "${printable(volume)}"`, interrupt));
  const at = formatTime(atMs);
  await io.out(options.json ? `${JSON.stringify({ name, node, at })}\n` : `${name}\n`);
  await printDone(`Restored the offsite backup of ${at} as the volume "${name}" on ${node}.`, io, options);
}

/** Runs `hypercore backup offsite key`. */
export async function offsiteKey(options: Options, io: Io): Promise<void> {
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const { recoveryKey } = await api.client(OffsiteService).showKey({}, { signal: interrupt.signal })
    .catch(api.failure("Cannot show the recovery key", interrupt));
  await io.out(`${options.json ? JSON.stringify({ recoveryKey }) : recoveryKey}\n`);
}

/** Runs `hypercore backup offsite remove`. */
export async function offsiteRemove(options: Options, io: Io): Promise<void> {
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const { target } = await api.client(OffsiteService).remove({}, { signal: interrupt.signal })
    .catch(api.failure("Cannot remove the offsite target", interrupt));
  await io.out(`${options.json ? JSON.stringify({ target }) : printable(target, MAX_TEXT_LENGTH)}\n`);
  await printDone(
    "Turned off offsite backups. The existing backups stay at the target, and only your copy of the recovery key can read them.",
    io,
    options,
  );
}

function statusJson({ target, everySeconds, keep, keepDaily, ...status }: OffsiteStatusResponse) {
  return {
    target,
    everySeconds,
    keep,
    keepDaily,
    completeAt: status.completeAtMs === 0n ? undefined : formatTime(status.completeAtMs),
    verifiedAt: status.verifiedAtMs === 0n ? undefined : formatTime(status.verifiedAtMs),
    late: status.isLate,
    problem: status.problem || undefined,
    unprotected: status.unprotected.map(({ application, path }) => ({ application, path })),
    backups: status.backupsAtMs.map(formatTime),
  };
}

/** The values of `--missing-images`. */
const IMAGE_DECISIONS = { ask: ImageDecision.ASK, current: ImageDecision.CURRENT, keep: ImageDecision.KEEP };

interface RecoverOptions extends ClientOptions, TargetFlags {
  at?: number;
  readOnly?: boolean;
  missingImages?: keyof typeof IMAGE_DECISIONS;
  yes?: true;
  json?: true;
}

/** Runs `hypercore backup recover TARGET`. Fails if any part of the cluster could not be recovered. */
export async function recover(url: string, options: RecoverOptions, io: Io): Promise<number> {
  const { readOnly, yes } = options;
  if (readOnly && !yes) await confirmSecondRun(io);
  const target = await readTarget(url, { keyFile: "-", ...options }, io);
  const request = { target, atMs: BigInt(options.at ?? 0), readOnly, allowsSecondRun: readOnly };
  const call = (missingImages: ImageDecision) => callRecover({ ...request, missingImages }, { options, io });
  const first = await call(IMAGE_DECISIONS[options.missingImages ?? "ask"]);
  if (first.needsDecision) await io.err(formatLines(imageOffers(first.missingImages)));
  const outcome = first.needsDecision && io.stdinIsTerminal
    ? await call(
      await isConfirmed("Start the current images?", io) ? ImageDecision.CURRENT : ImageDecision.KEEP,
    )
    : first;
  const { running, urls, problems, needsDecision } = outcome;
  const warnings = [...new Set([...first.warnings, ...outcome.warnings])];
  const missingImages = outcome.missingImages.map(({ $typeName: _, ...image }) => image);
  const at = formatTime(outcome.atMs);
  const volumes = Object.entries(outcome.volumesAtMs).map(([name, atMs]) => ({ name, at: formatTime(atMs) }))
    .sort((a, b) => compareTexts(a.name, b.name));
  const result = { at, volumes, running, urls, warnings, problems, missingImages, needsDecision };
  await io.out(
    options.json ? `${JSON.stringify(result, null, 2)}\n` : formatLines([
      `${needsDecision ? "partly recovered" : "recovered"} as of ${at}; later changes are missing`,
      ...volumes.map(({ name, at }) => `volume ${name} is as of ${at}`),
      ...running.map((name) => `${name} runs`),
      ...urls,
    ]),
  );
  await io.err(
    formatLines([
      ...warnings.map((text) => `warning: ${text}`),
      ...problems.map((text) => `hypercore: ${text}`),
    ]),
  );
  return problems.length === 0 ? exitCode.ok : exitCode.failed;
}

/** Starts or continues a recovery, and prints its steps. */
async function callRecover(
  request: MessageInitShape<typeof RecoverRequestSchema>,
  { options, io }: { options: ClientOptions; io: Io },
): Promise<RecoverOutcome> {
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  await using _progress = showProgress(api, { io, kinds: RESTORING });
  let outcome: RecoverOutcome | undefined;
  try {
    for await (const { event } of api.client(OffsiteService).recover(request, interrupt.callOptions)) {
      if (event.case === "step") await io.err(formatLines([event.value]));
      if (event.case === "outcome") outcome = event.value;
    }
  } catch (error) {
    throw interrupt.error("Cannot recover", () => apiError("Cannot recover", api, error));
  }
  if (outcome === undefined) throw new CommandError("Cannot recover: the agent did not report a result");
  return outcome;
}

/** Returns the lines that offer the current images of tags in place of the missing ones. */
function imageOffers(missing: readonly MissingImage[]): string[] {
  return [
    ...missing.filter(({ currentDigest }) => currentDigest !== "").flatMap((image) => [
      `! ${image.workload}: the registry no longer has the version of ${image.imageRef} that is in the backup`,
      `    in the backup: ${image.digest}`,
      `    current:       ${image.currentDigest}`,
    ]),
    "  A current image may be a newer release, which can migrate the recovered data. Without an image, the service stays down.",
  ];
}

/** Asks before a practice recovery, whose applications do their work a second time. Throws without consent. */
async function confirmSecondRun(io: Io): Promise<void> {
  await io.err(formatLines([
    "! starts the applications and schedules with their real secrets, while the real cluster runs them too",
    "  They can send mail, charge customers or change outside data twice. Block this machine's access to such services first.",
  ]));
  await requireConfirmation("Start them?", { action: "Cannot recover", io });
}

/**
 * Flags that name the files with an offsite target's secrets. Secrets are never passed as arguments, because
 * other users can see those.
 */
interface TargetFlags {
  credentials?: string;
  sshKey?: string;
  /** Path of the file with the recovery key, or "-" for the terminal or standard input. */
  keyFile?: string;
}

/**
 * Reads the secrets of an offsite target. Secrets that are not given stay empty. Throws {@linkcode
 * UsageError}, whose message never contains a secret.
 */
export async function readTarget(url: string | undefined, flags: TargetFlags, io: Io): Promise<Target> {
  if (url !== undefined) orUsageError(() => parseTargetAddress(url));
  const read = (flag: string, path: string | undefined) =>
    path === undefined
      ? ""
      : orUsageError(() => io.readTextFile(path), `${flag}: cannot read "${printable(path)}"`);
  const credentials = parseCredentials(read("--credentials", flags.credentials));
  const sshKey = flags.sshKey === undefined ? "" : normalizePem(read("--ssh-key", flags.sshKey));
  const recoveryKey = (flags.keyFile === "-" ? await askForKey(io) : read("--key-file", flags.keyFile))
    .trim();
  if (recoveryKey.includes("\0")) throw new UsageError(`the recovery key ${NUL_REASON}`);
  if (flags.keyFile !== undefined && !/^\P{Cc}+$/u.test(recoveryKey)) {
    throw new UsageError("the recovery key must be one line that is not empty; pass it with --key-file FILE");
  }
  return { url: url ?? "", credentials, sshKey, hostKey: "", recoveryKey };
}

/** Parses lines `NAME=VALUE`. Accepts `export` and quotes around the value, so that a shell can read the same file for restic. */
function parseCredentials(text: string): Record<string, string> {
  const credentials: Record<string, string> = {};
  const add = (line: string) => {
    const [, name, , value] = /^(?:export +)?([A-Z_]+)=(["']?)(.*)\2$/.exec(line.trim()) ?? [];
    if (name === undefined) throw new Error("it is not NAME=VALUE");
    credentials[name] = value;
  };
  orUsageError(() => forEachEntry(text, add), "--credentials");
  return credentials;
}

async function askForKey(io: Io): Promise<string> {
  if (io.stdinIsTerminal) return await readHidden("Recovery key: ", io);
  return decodeText(
    await readAll(io, { what: "the recovery key", maxBytes: MAX_CREDENTIAL_BYTES }),
  );
}
