import type { Derive } from "../../agent/cluster/core/contract.ts";

type Base = Parameters<Derive>[1];

/**
 * Returns a {@linkcode Derive} for all nodes of a simulation: each message is decoded once, and equal states
 * are assembled and stored once.
 */
export function commonStates(): Derive {
  const known = new WeakMap<object, { base: Base; value: unknown }>();
  return <T>(source: object, base: Base, make: () => T): T => {
    const entry = known.get(source);
    if (entry !== undefined && isSame(entry.base, base)) return entry.value as T;
    const value = make();
    // Keeps only the fields that identify the base, which is a complete state and would occupy memory.
    const at = base && { incarnation: base.incarnation, version: base.version, hash: base.hash };
    known.set(source, { base: at, value });
    return value;
  };
}

function isSame(a: Base, b: Base): boolean {
  return a?.incarnation === b?.incarnation && a?.version === b?.version && a?.hash === b?.hash;
}
