/**
 * The record of damage. After an error of the file system or a comparison with differences, a mirror is *disputed*: it may have intact
 * blocks that the primary's copy lacks, or the reverse. Neither is then copied over the other. A disputed mirror serves for as long as
 * it is in sync. Afterwards its file is set aside, and a new copy replaces it. See docs/explanations/mirrors.md.
 *
 * @module
 */
import { copiesOf } from "../../volumes/core/mirroring.ts";
import type { Mirroring, Register } from "../../volumes/core/register.ts";

/** Number of disputed copies that a register remembers. It includes removed ones, because their nodes may be away. */
const MAX_DISPUTED = 32;

type Fields = Pick<Mirroring, "disputed" | "hasError" | "errorCount">;

/** Reports whether a copy and the primary's must not overwrite each other. */
export function isDisputed({ mirroring }: Register, id: string): boolean {
  return mirroring?.disputed?.includes(id) ?? false;
}

/** Reports whether the primary's error has followed another one. It may then be in all copies, so a further hand-over could circle. */
export function hasRepeatedError({ mirroring }: Register): boolean {
  return mirroring?.hasError === true && mirroring.errorCount! > 1;
}

/** Reports whether an error on record still protects all mirrors. Its mark in the superblock reaches them too, and must not count twice. */
export function isErrorOnRecord(value: Register): boolean {
  const { hasError = false, errorCount = 0 } = value.mirroring!;
  const mirrors = copiesOf(value).filter(({ id }) => id !== value.copyId);
  return hasError || (errorCount > 0 && mirrors.every(({ id }) => isDisputed(value, id)));
}

/** Returns the fields that record an error in the primary's file system. */
export function afterError(value: Register): Fields {
  const { hasError, errorCount = 0 } = value.mirroring!;
  return {
    ...disputeAllBut(value, [value.copyId]),
    hasError: true,
    errorCount: errorCount + Number(!hasError),
  };
}

/** Returns the fields after the copies `ids`, one of which is the primary now, have continued with the data of the mirror among them. */
export function afterSwitch(value: Register, ids: readonly string[]): Fields {
  return ids.some((id) => isDisputed(value, id)) ? { ...disputeAllBut(value, ids), hasError: false } : {};
}

/** Returns the fields that record the comparison of one mirror. */
export function afterComparison(value: Register, { id, isEqual }: { id: string; isEqual: boolean }): Fields {
  if (value.mirroring!.hasError) return {};
  return dispute(value, isEqual ? { cleared: [id] } : { added: [id] });
}

function disputeAllBut(value: Register, cleared: readonly string[]): Fields {
  return dispute(value, { cleared, added: copiesOf(value).map(({ id }) => id) });
}

function dispute(
  { mirroring }: Register,
  { added = [], cleared = [] }: { added?: readonly string[]; cleared?: readonly string[] },
): Fields {
  const older = (mirroring!.disputed ?? []).filter((id) => !added.includes(id));
  return { disputed: [...older, ...added].filter((id) => !cleared.includes(id)).slice(-MAX_DISPUTED) };
}
