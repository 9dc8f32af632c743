/**
 * Interprets the integrity checks of an offsite target, and decides which part of its data to read back when.
 *
 * restic does not upload data that the repository's index lists, even if the file is gone. Without a check,
 * all later backups of that data would succeed, and none could be restored.
 *
 * @module
 */
import type { OffsiteProgress } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { dueParts } from "../../storage/backups/integrity/schedule.ts";

/** Matches the report of `restic check` about a file that is missing or has the wrong size. */
export const LOST_FILE = /^pack [0-9a-f]+: (does not exist|unexpected file size)/m;
const VERDICT = /^Fatal: (repository contains errors|LoadIndex returned errors)/m;
const UNINDEXED = /not found in (index|repository)$/;
/** Matches lines in the output of `restic check` that only give context and do not name any damage. */
const CONTEXT =
  /^(error for tree|The repository is damaged|Fatal: |subprocess ssh: )|returned error, retrying|operation successful after/;
const MAX_REASON_LENGTH = 200;

/** The damage that a check of the offsite target has found. */
export type Damage =
  /**
   * Existing restic snapshots refer to data that is missing from the repository's index. Later snapshots will
   * be intact, because restic uploads the missing data again.
   */
  | { kind: "snapshots" }
  /**
   * Files of the backup repository are missing or unreadable, so any snapshot may be affected. `reason` is
   * restic's first error message.
   */
  | { kind: "files"; reason: string };

/**
 * Parses the damage from the error output of a failed `restic check`. Returns undefined if the check failed
 * for another reason.
 */
export function parseDamage(stderr: string): Damage | undefined {
  if (!VERDICT.test(stderr) && !LOST_FILE.test(stderr)) return undefined;
  const lines = stderr.split("\n").map((line) => line.trim()).filter((line) =>
    line !== "" && !CONTEXT.test(line)
  );
  const reason = lines.length === 0
    ? "restic does not name the file"
    : lines.find((line) => !UNINDEXED.test(line));
  return reason === undefined
    ? { kind: "snapshots" }
    : { kind: "files", reason: reason.slice(0, MAX_REASON_LENGTH) };
}

/** Describes damage that remains after a repair, with the remedy. */
export function damageText(damage: Damage): string {
  return damage.kind === "files"
    ? `the target has a damaged file (${damage.reason}); move that file out of the target, or set another target`
    : "the target has lost data of earlier backups, but the newest one is intact; " +
      "put the lost files back, let those backups expire, or set another target";
}

/**
 * The offsite repository's data is divided into numbered parts, which are read back in turn to verify them.
 * Returns the number of the part that is due, or undefined if none is.
 */
export function duePart(progress: OffsiteProgress, nowMs: number): number | undefined {
  return progress.readPart === 0 ? 1 : dueParts(progress, nowMs).at(0);
}

/**
 * Returns the record of the offsite backups' progress, updated with the result of an integrity check. `part`
 * is the portion of the repository's data that the check has read back, if any. A part with a damaged file
 * stays due, so that a later check of another part does not hide the damage.
 */
export function withCheck(
  progress: OffsiteProgress,
  { damage, part, nowMs }: { damage?: Damage; part?: number; nowMs: number },
): OffsiteProgress {
  const isRead = part !== undefined && damage?.kind !== "files";
  return {
    ...progress,
    isDamaged: damage !== undefined,
    ...isRead && { readPart: part, readAtMs: BigInt(nowMs) },
  };
}
