/**
 * A journal as text that can be reviewed: for each entry one line with a label and the entry's bytes in Base64, frame included. A long
 * run of "A", which stands for zeros, is written as its length in parentheses.
 *
 * @module
 */
import { Buffer } from "node:buffer";

/** Returns the line for one entry. */
export function journalLine(label: string, framed: Uint8Array): string {
  return `${label} ${framed.toBase64().replace(/A{64,}/g, (run) => `(${run.length})`)}\n`;
}

/** Returns the bytes of the journal. It uses no code of the product, so they stay the same when that changes. */
export function journalFrom(text: string): Uint8Array {
  const entries = text.trimEnd().split("\n").map((line) => {
    const [, encoded] = line.split(" ");
    return Uint8Array.fromBase64(encoded.replace(/\((\d+)\)/g, (_, length) => "A".repeat(Number(length))));
  });
  return new Uint8Array(Buffer.concat(entries));
}
