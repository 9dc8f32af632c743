import { latin1Bytes } from "../http1/bytes.ts";
import { HttpError } from "../http_error.ts";

/**
 * Maximum number of times that a path is percent-decoded to find out how an application might interpret it. A
 * path that needs more rounds is rejected.
 */
const MAX_DECODINGS = 3;

const ESCAPE = /%[0-9a-f]{2}/gi;
/** Characters that mean the same with and without percent-encoding (RFC 3986 §2.3). */
const UNRESERVED = /[\w.~-]/;
/** Parameters of a segment, as in `/a;x=1/b`, and what would begin a query or fragment after decoding. */
const PARAMETERS = /[;?#][^/]*/g;

/** A segment of only dots and white space, in a decoded path. */
const DOT_SEGMENT = /[/\\][\s\p{Cc}]*\.[.\s\p{Cc}]*(?:[/\\;?#]|$)/u;

const utf8 = new TextDecoder();

/**
 * Returns the normal form of a path (RFC 3986 §6.2.2): unreserved characters decoded, other escapes in upper case, bytes above ASCII and
 * backslashes encoded, and without dot segments and repeated slashes. `path` has one character per byte, and no query. Throws
 * {@linkcode HttpError} 400 if it is malformed.
 *
 * @example
 * ```ts
 * import { normalPath } from "./path.ts";
 * if (normalPath("//a/../%62%2f/") !== "/b%2F/") throw new Error("unexpected");
 * ```
 */
export function normalPath(path: string): string {
  if (!path.startsWith("/") || /#|%(?![0-9a-f]{2})|%00/i.test(path)) {
    throw new HttpError(400, "malformed path");
  }
  const encoded = path.replace(/%[0-9a-f]{2}|[\\\x80-\xff]/gi, (text) => {
    const code = text.length === 1 ? text.charCodeAt(0) : parseInt(text.slice(1), 16);
    const character = String.fromCharCode(code);
    return UNRESERVED.test(character) ? character : `%${code.toString(16).toUpperCase().padStart(2, "0")}`;
  });
  return /\/[./]/.test(encoded) ? resolved(encoded.split("/")) : encoded;
}

/**
 * Returns all the ways in which a lenient application might interpret a normalized path. Such an application
 * may decode the path repeatedly, drop segment parameters before or after decoding, treat backslashes as
 * slashes, and ignore letter case, accents, and dots and spaces at the end of a segment. Throws {@linkcode
 * HttpError} 400 if an interpretation reveals a `..`, because applications resolve that in too many different
 * ways.
 */
export function lenientReadings(path: string): string[] {
  if (!/[%;]|\.(\/|$)/.test(path)) return [path.toLowerCase()];
  const stages = decodings(path);
  const withoutParameters = stages.map((stage) => decodings(stage.replace(PARAMETERS, "")).at(-1)!);
  return [...new Set([stages.at(-1)!, ...withoutParameters])].map(folded);
}

/**
 * Reports whether a path that is not normalized has none of the parts on which applications disagree: a dot
 * segment in any encoding, a leading `//`, which URL parsers read as a host name, and unencoded backslashes
 * and bytes above ASCII.
 */
export function isPlainSpelling(path: string): boolean {
  if (!path.startsWith("/") || /^\/\/|[\\\x80-\xff]/.test(path)) return false;
  let text = path;
  for (let round = 0; round <= MAX_DECODINGS && !DOT_SEGMENT.test(text); round++) {
    const next = decoded(text);
    if (next === text) return true;
    text = next;
  }
  return false;
}

/** Returns the path itself, followed by the result of each successive percent-decoding. */
function decodings(path: string): string[] {
  const stages = [path];
  for (;;) {
    const last = stages.at(-1)!;
    const next = decoded(last);
    if (next === last) return stages;
    if (stages.push(next) > 1 + MAX_DECODINGS) throw ambiguous();
  }
}

function decoded(path: string): string {
  return path.replace(ESCAPE, (text) => String.fromCharCode(parseInt(text.slice(1), 16)));
}

function folded(bytes: string): string {
  const plain = /[\x80-\xff]/.test(bytes)
    ? utf8.decode(latin1Bytes(bytes)).normalize("NFKD").replace(/\p{M}/gu, "")
    : bytes;
  const text = plain.toUpperCase().toLowerCase();
  return resolved(text.replaceAll("\\", "/").replace(PARAMETERS, "").split("/").map(trimmed));
}

function trimmed(segment: string): string {
  let name = segment.replace(/\p{Cc}/gu, "").trim();
  if (name === "..") throw ambiguous();
  // Remove trailing dots and spaces in a loop, because a regular expression would take quadratic time.
  while (name.endsWith(".")) name = name.slice(0, -1).trimEnd();
  return name;
}

/** Joins path segments, dropping empty segments and resolving dot segments (RFC 3986 §5.2.4). */
function resolved(segments: readonly string[]): string {
  const kept: string[] = [];
  for (const segment of segments) {
    if (segment === "..") kept.pop();
    else if (segment !== "" && segment !== ".") kept.push(segment);
  }
  const isDirectory = kept.length > 0 && ["", ".", ".."].includes(segments.at(-1)!);
  return `/${kept.join("/")}${isDirectory ? "/" : ""}`;
}

function ambiguous(): HttpError {
  return new HttpError(400, "the path is ambiguous");
}
