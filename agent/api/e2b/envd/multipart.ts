import { Buffer } from "node:buffer";
import { cannot, type RuntimeError } from "../../../../runtime/lib/errors.ts";

/** Maximum size of a part's headers, in bytes. They hold a path, whose every character may be escaped. */
export const MAX_PART_HEADER_BYTES = 16 << 10;
const BLANK_LINE = Buffer.from("\r\n\r\n");

export interface FormPart {
  name: string;
  filename?: string;
  /** Must be read to its end before the next part. Throws if the part is cut off. */
  data: AsyncIterable<Uint8Array>;
}

/**
 * Yields the parts of a multipart/form-data body (RFC 7578), and reads only as far as its caller does. The usual
 * libraries hold small parts in memory while an earlier part waits. Throws `invalid`.
 */
export async function* formParts(
  body: AsyncIterable<Uint8Array>,
  boundary: string,
): AsyncGenerator<FormPart> {
  const source = body[Symbol.asyncIterator]();
  const delimiter = Buffer.from(`\r\n--${boundary}`);
  let held = Buffer.from("\r\n");
  const fill = async (): Promise<void> => {
    const { value, done } = await source.next();
    if (done) throw malformed("it is cut off");
    held = Buffer.concat([held, value]);
  };
  const take = (length: number, skipped = 0): Buffer => {
    const taken = held.subarray(0, length);
    held = held.subarray(length + skipped);
    return taken;
  };
  async function* until(marker: Buffer): AsyncGenerator<Buffer> {
    let at;
    for (; (at = held.indexOf(marker)) < 0; await fill()) {
      if (held.length > marker.length) yield take(held.length - marker.length);
    }
    yield take(at, marker.length);
  }
  const textUntil = async (marker: Buffer): Promise<string> => {
    let text = Buffer.alloc(0);
    for await (const chunk of until(marker)) {
      text = Buffer.concat([text, chunk]);
      if (text.length > MAX_PART_HEADER_BYTES) {
        throw malformed(`a header has over ${MAX_PART_HEADER_BYTES} bytes`);
      }
    }
    return text.toString();
  };
  async function* content(): AsyncGenerator<Buffer> {
    yield* until(delimiter);
    while (held.length < 2) await fill();
    if (!/^(--|\r\n)/.test(held.toString("latin1", 0, 2))) throw malformed("a file contains its boundary");
  }

  await textUntil(delimiter);
  for (;;) {
    while (held.length < 2) await fill();
    if (held.toString("latin1", 0, 2) === "--") break;
    const [, parameters] =
      /\r\ncontent-disposition:[ \t]*form-data([^\r\n]*)/i.exec(await textUntil(BLANK_LINE)) ?? [];
    const { name, filename } = parametersOf(parameters ?? "");
    if (name === undefined) throw malformed("a part has no name");
    yield { name, filename, data: content() };
  }
  // The connection can serve another request only once this one has been read.
  while (!(await source.next()).done);
}

/** Browsers escape a quote and line breaks with percent signs, and other clients a quote and a backslash with a backslash. */
function parametersOf(text: string): Partial<Record<string, string>> {
  const unescape = (value: string) =>
    value.replace(
      /\\["\\]|%(?:22|0A|0D)/g,
      (found) => found[0] === "%" ? decodeURIComponent(found) : found[1],
    );
  const found = text.matchAll(/;[ \t]*(\w+)=(?:"((?:[^"\\]|\\.)*)"|([^;\s]*))/gsy);
  return Object.fromEntries(
    found.map(([, key, quoted, bare]) => [key.toLowerCase(), unescape(quoted ?? bare)]),
  );
}

function malformed(reason: string): RuntimeError {
  return cannot("read the form", "invalid", reason);
}
