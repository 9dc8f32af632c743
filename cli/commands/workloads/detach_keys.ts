/** Maximum number of keys in the detach sequence, which ends an exec or attach session but leaves its process running. */
export const MAX_DETACH_KEYS = 8;

/**
 * Parses a detach sequence, such as `ctrl-p,ctrl-q` or `q`, into the bytes that a terminal sends. An empty text
 * disables it.
 */
export function parseDetachKeys(text: string): number[] {
  if (text === "") return [];
  const keys = text.split(",").map((key) => {
    const control = /^ctrl-([a-z@[\\\]^_])$/i.exec(key);
    if (control !== null) return control[1].toUpperCase().charCodeAt(0) & 0x1f;
    if (/^[\x21-\x7e]$/.test(key)) return key.charCodeAt(0);
    throw new Error(`"${key}" is not a key (a character or ctrl-<letter>)`);
  });
  if (keys.length > MAX_DETACH_KEYS) throw new Error(`more than ${MAX_DETACH_KEYS} keys`);
  return keys;
}

/**
 * Detects the detach sequence in a terminal's input. Holds back the bytes of a partial match, and returns them if the
 * match fails.
 */
export class DetachScanner {
  #matched = 0;

  constructor(readonly keys: readonly number[]) {}

  /** Returns the bytes to forward, and whether the detach sequence is complete. Drops the bytes after the sequence. */
  scan(data: Uint8Array): { pass: Uint8Array<ArrayBuffer>; detached: boolean } {
    const pass: number[] = [];
    for (const byte of data) {
      while (this.#matched > 0 && byte !== this.keys[this.#matched]) {
        // Keeps the longest suffix of the held bytes that is a prefix of the sequence.
        const keep = this.#shorterMatch();
        pass.push(...this.keys.slice(0, this.#matched - keep));
        this.#matched = keep;
      }
      if (byte === this.keys[this.#matched]) this.#matched += 1;
      else pass.push(byte);
      if (this.keys.length > 0 && this.#matched === this.keys.length) {
        return { pass: Uint8Array.from(pass), detached: true };
      }
    }
    return { pass: Uint8Array.from(pass), detached: false };
  }

  #shorterMatch(): number {
    for (let length = this.#matched - 1; length > 0; length--) {
      const end = this.keys.slice(this.#matched - length, this.#matched);
      if (end.every((byte, index) => byte === this.keys[index])) return length;
    }
    return 0;
  }
}
