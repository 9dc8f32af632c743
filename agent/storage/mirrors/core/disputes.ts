/**
 * Tracks damage in a volume's replicated state. After a file system error, or a comparison that finds
 * differences, a mirror is *disputed*: it may have intact blocks that the primary's copy lacks, or the
 * reverse. Neither copy is then overwritten with the other.
 *
 * A disputed mirror stays in service as long as it is in sync. Afterwards its file is kept as a separate
 * volume, and a new copy replaces it. See docs/explanations/storage.md.
 *
 * @module
 */
import { copiesOf, PLAIN } from "../../volumes/core/mirroring.ts";
import type { Mirroring, Register } from "../../volumes/core/register.ts";

/**
 * Maximum number of a volume's copies that are remembered as disputed, which means that damage may have made
 * them differ from the primary's copy. Copies that were removed from the volume count too, because their
 * nodes may be down and still have the file.
 */
const MAX_DISPUTED = 32;

type Fields = Pick<Mirroring, "disputed" | "hasError" | "errorCount">;

/**
 * Returns whether a copy of a volume may differ from the primary's copy because one of them is damaged.
 * Neither may then overwrite the other.
 */
export function isDisputed({ mirroring }: Register, id: string): boolean {
  return mirroring?.disputed?.includes(id) ?? false;
}

/**
 * Returns whether a volume's file system has an error, and has had one before. The damage may then be in all
 * copies, so that failing over to a mirror would only lead to the same error and another failover.
 */
export function hasRepeatedError({ mirroring }: Register): boolean {
  return mirroring?.hasError === true && (mirroring.errorCount ?? 0) > 1;
}

/**
 * Returns whether the file system error that a volume's ext4 superblock reports has already been recorded in
 * the volume's replicated state, so that it must not be counted again. This is the case if the state has the
 * error flag, or if it has counted an error and still marks all mirrors as possibly different because of it.
 */
export function isErrorOnRecord(value: Register): boolean {
  const { hasError = false, errorCount = 0 } = value.mirroring ?? PLAIN;
  const mirrors = copiesOf(value).filter(({ id }) => id !== value.copyId);
  return hasError || (errorCount > 0 && mirrors.every(({ id }) => isDisputed(value, id)));
}

/**
 * Returns the changes to a volume's replicated state after a file system error on its primary node. They
 * count the error, and mark all other copies as disputed.
 */
export function afterError(value: Register): Fields {
  const { hasError, errorCount = 0 } = value.mirroring ?? PLAIN;
  return {
    ...disputeAllBut(value, [value.copyId]),
    hasError: true,
    errorCount: errorCount + Number(!hasError),
  };
}

/**
 * Returns the changes to a volume's replicated state after the volume has switched to a mirror's data. `ids`
 * are the copies that have this data. If one of them was suspected of being damaged ("disputed"), its data
 * now counts as correct, and all other copies become disputed.
 */
export function afterSwitch(value: Register, ids: readonly string[]): Fields {
  return ids.some((id) => isDisputed(value, id)) ? { ...disputeAllBut(value, ids), hasError: false } : {};
}

/**
 * Returns a volume's updated list of the copies that may differ from the primary because of damage
 * (`disputed`), after one mirror has been compared with the primary.
 */
export function afterComparison(value: Register, { id, isEqual }: { id: string; isEqual: boolean }): Fields {
  if (value.mirroring?.hasError) return {};
  return dispute(value, isEqual ? { cleared: [id] } : { added: [id] });
}

function disputeAllBut(value: Register, cleared: readonly string[]): Fields {
  return dispute(value, { cleared, added: copiesOf(value).map(({ id }) => id) });
}

function dispute(
  { mirroring }: Register,
  { added = [], cleared = [] }: { added?: readonly string[]; cleared?: readonly string[] },
): Fields {
  const older = (mirroring?.disputed ?? []).filter((id) => !added.includes(id));
  return { disputed: [...older, ...added].filter((id) => !cleared.includes(id)).slice(-MAX_DISPUTED) };
}
