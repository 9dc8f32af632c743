import { byteAt } from "../../runtime/lib/elements.ts";
import { CR, LF, SPACE, TAB, TOKEN } from "./http1/bytes.ts";
import { endsWithVersion } from "./http1/head.ts";
import type { Source } from "./io/source.ts";

/** Number of initial bytes that are examined to detect a binary protocol; most such protocols start with a length or a type. */
const BINARY_PREFIX_BYTES = 8;
/** Type of a TLS handshake record (RFC 8446 §5.1). */
const TLS_HANDSHAKE = 22;

/** Classification of a client's first bytes. */
export type FirstBytes = "http" | "tls" | "binary" | "text";

/**
 * Detects the protocol of a client by its first bytes, so that clients that do not speak HTTP need not wait for a timeout. At least
 * one byte must be buffered. Returns `http` as long as HTTP/1.x is possible, and `text` if the first line is not a request line.
 */
export function classifyFirstBytes({ buffer, start, end }: Source): FirstBytes {
  const first = byteAt(buffer, start);
  if (first === TLS_HANDSHAKE) return "tls";
  if (TOKEN[first] !== 1 && first !== CR && first !== LF && first !== SPACE) return "binary";
  for (let at = start; at < Math.min(end, start + BINARY_PREFIX_BYTES); at++) {
    const code = byteAt(buffer, at);
    if (code < SPACE && code !== CR && code !== LF && code !== TAB) return "binary";
  }
  const lineEnd = buffer.indexOf(LF, start);
  if (lineEnd < 0 || lineEnd >= end || lineEnd - start < 2 || buffer[lineEnd - 1] !== CR) return "http";
  return endsWithVersion(buffer, start, lineEnd) ? "http" : "text";
}
