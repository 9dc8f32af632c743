/** Constants and lookup tables for the bytes of HTTP/1.1 messages (RFC 9110 §5.6, RFC 9112). */

import { elementAt } from "../../../runtime/lib/elements.ts";
import { concatBytes } from "../../../runtime/lib/streams.ts";

export const CR = 13;
export const LF = 10;
export const SPACE = 32;
export const TAB = 9;
export const COLON = 58;
export const COMMA = 44;

/** Lookup table by byte: 1 for the characters of a token (RFC 9110 §5.6.2). */
export const TOKEN: Readonly<Uint8Array> = table((code) =>
  (code >= 48 && code <= 57) || (code >= 65 && code <= 90) || (code >= 97 && code <= 122) ||
  "!#$%&'*+-.^_`|~".includes(String.fromCharCode(code))
);

/** Lookup table by byte: 1 for valid characters of a field value (RFC 9110 §5.5): HTAB, SP, visible ASCII, obs-text. */
export const FIELD_VALUE: Readonly<Uint8Array> = table((code) =>
  code === TAB || (code >= 32 && code !== 127)
);

/**
 * Lookup table by byte: 1 for the characters of a request target. Includes raw UTF-8, because some browsers and scripts do not
 * percent-encode it.
 */
export const TARGET: Readonly<Uint8Array> = table((code) => code > 32 && code !== 127);

/** Lookup table by byte: 1 for the characters of a Host field (RFC 3986 §3.2.2): reg-name, IP literal and port, no userinfo. */
export const AUTHORITY: Readonly<Uint8Array> = table((code) =>
  (code >= 48 && code <= 57) || (code >= 65 && code <= 90) || (code >= 97 && code <= 122) ||
  "-._~:[]!$&'()*+;=%".includes(String.fromCharCode(code))
);

/** Reports whether `buffer[start, end)` equals the lower-case ASCII `word`, ignoring case. */
export function equalsIgnoreCase(buffer: Uint8Array, start: number, end: number, word: string): boolean {
  if (end - start !== word.length) return false;
  for (let i = 0; i < word.length; i++) {
    const code = buffer[start + i] ?? 0;
    if ((code >= 65 && code <= 90 ? code | 32 : code) !== word.charCodeAt(i)) return false;
  }
  return true;
}

/** Decodes `buffer[start, end)` as Latin-1. With `lowerCase`, converts ASCII letters to lower case. */
export function latin1(buffer: Uint8Array, start: number, end: number, lowerCase = false): string {
  let text = "";
  for (let i = start; i < end; i++) {
    const code = buffer[i] ?? 0;
    text += String.fromCharCode(lowerCase && code >= 65 && code <= 90 ? code | 32 : code);
  }
  return text;
}

/** Writes Latin-1 text at `offset`. Returns the offset after it. */
export function putText(buffer: Uint8Array, offset: number, text: string): number {
  for (let i = 0; i < text.length; i++) buffer[offset + i] = text.charCodeAt(i);
  return offset + text.length;
}

export function latin1Bytes(text: string): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(text.length);
  putText(bytes, 0, text);
  return bytes;
}

/** Copies `from[start, end)` into another buffer at `offset`. Returns the offset after the copied bytes. */
export function putBytes(
  to: Uint8Array,
  offset: number,
  from: Uint8Array,
  start: number,
  end: number,
): number {
  if (end - start > 64) to.set(from.subarray(start, end), offset);
  else for (let i = start, o = offset; i < end; i++, o++) to[o] = from[i] ?? 0;
  return offset + end - start;
}

/** Returns a copy of `message` in which `piece` replaces `old` at offset `at`. */
export function splice(message: Uint8Array, at: number, old: Uint8Array, piece: Uint8Array): Uint8Array {
  const spliced = new Uint8Array(message.length - old.length + piece.length);
  spliced.set(message.subarray(0, at));
  spliced.set(piece, at);
  spliced.set(message.subarray(at + old.length), at + piece.length);
  return spliced;
}

function table(member: (code: number) => boolean): Uint8Array {
  return Uint8Array.from({ length: 256 }, (_, code) => member(code) ? 1 : 0);
}

/** Concatenates byte arrays. A single one is returned without a copy. */
export function joinBytes(parts: readonly Uint8Array[]): Uint8Array {
  return parts.length === 1 ? elementAt(parts, 0) : concatBytes(parts);
}
