/**
 * A volume is discarded if `node lost` has found neither a copy nor a backup of it. No workload gets an empty
 * volume under its name until an operator acknowledges the loss.
 *
 * @module
 */
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { Register } from "./core/register.ts";
import type { Registers } from "./registers.ts";

/** Returns whether `node lost` has discarded a volume, and no operator has acknowledged that yet. */
export function isDiscarded({ discardedAtMs }: Pick<Register, "discardedAtMs">): boolean {
  return discardedAtMs !== undefined;
}

/** Returns the operator's choices for a discarded volume. */
export function adviseOnDiscarded(name: string): string {
  return `if you have its files, run "${commandLine`hypercore volume import ${name}`}"; ` +
    `to continue with an empty volume, run "${commandLine`hypercore volume acknowledge ${name}`}"`;
}

/** Acknowledges the loss of the discarded volumes with this name. Returns false if there are none. */
export async function acknowledgeLoss(
  name: string,
  registers: Pick<Registers, "records" | "force">,
): Promise<boolean> {
  const discarded = registers.records.registers(name).filter(isDiscarded);
  for (const register of discarded) {
    // The voters of a removed volume are never replaced, so most of them may be gone by now.
    await registers.force(
      register,
      ({ discardedAtMs, ...acknowledged }) => discardedAtMs === undefined ? undefined : acknowledged,
    );
  }
  return discarded.length > 0;
}
