const encoder = new TextEncoder();
const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export function utf8(text: string): Uint8Array {
  return encoder.encode(text);
}

/** Decodes UTF-8; undefined if `bytes` are invalid. */
export function fromUtf8(bytes: Uint8Array): string | undefined {
  try {
    return strict.decode(bytes);
  } catch {
    return undefined;
  }
}

/** Reports whether two byte strings are equal. Not in constant time. */
export function equalBytes(a: Uint8Array, b: Uint8Array): boolean {
  if (a === b) return true;
  if (a.length !== b.length) return false;
  for (let i = 0; i < a.length; i++) if (a[i] !== b[i]) return false;
  return true;
}

/** Reports whether `bytes` from `start` to `end` equal `whole`. */
export function sameBytes(whole: Uint8Array, bytes: Uint8Array, start: number, end: number): boolean {
  const length = end - start;
  if (whole.length !== length) return false;
  for (let i = 0; i < length; i++) if (whole[i] !== bytes[start + i]) return false;
  return true;
}

/** Returns a fast 32-bit hash of `bytes` from `start` to `end`. Not cryptographic: an attacker can construct collisions. */
export function hashBytes(bytes: Uint8Array, start: number, end: number): number {
  let hash = end - start;
  for (let i = start; i < end; i++) hash = (Math.imul(hash, 31) + (bytes[i] ?? 0)) | 0;
  return (hash ^ (hash >>> 15)) >>> 0;
}

export const NO_BYTES: Uint8Array = new Uint8Array(0);
