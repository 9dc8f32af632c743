/** Downloads and uploads under /files. No file is held whole. */

import { basename } from "node:path";
import { pipeline } from "node:stream";
import { createGunzip } from "node:zlib";
import { cannot, reasonOf, RuntimeError } from "../../../../runtime/lib/errors.ts";
import { mapError } from "../../../../runtime/lib/streams.ts";
import { excerpt } from "../../../../runtime/lib/text.ts";
import type { Steps } from "../../../../runtime/sandbox/steps.ts";
import { receive } from "../../http/files.ts";
import { HttpError } from "../../http/http_error.ts";
import type { AppContext } from "../../http/route.ts";
import { sendFile } from "../../http/sandbox_files.ts";
import { formParts } from "./multipart.ts";

/** Maximum size of the response to an upload, which lists the files, in bytes. It limits their number. */
export const MAX_RECEIPT_BYTES = 4 << 20;
const METADATA_HEADER = "x-metadata-";
const ACTION = "store the upload";

export function download(c: AppContext, steps: Steps): Promise<Response> {
  const { path = "", username: user = "" } = queryOf(c);
  // Clients accept several encodings by default. Only an SDK's option `gzip` names this one alone.
  return sendFile(c, { steps, path, user, compresses: c.req.header("accept-encoding") === "gzip" });
}

/** Stores the body as the file at `path`, or the files of a form in their order. Each is complete, or not changed. */
export function upload(c: AppContext, steps: Steps): Promise<Response> {
  const { username: user = "" } = queryOf(c);
  const metadata = metadataOf(c);
  const shown = Object.keys(metadata).length > 0 ? metadata : undefined;
  return receive(async ({ data: body, signal }) => {
    const receipts: string[] = [];
    let bytes = 0;
    for await (const { name, data } of filesIn(c, body)) {
      if (bytes > MAX_RECEIPT_BYTES) {
        throw new HttpError(
          413,
          `Cannot store more than the first ${receipts.length} files: send fewer at once`,
        );
      }
      const path = await steps.writeFile(name, { data, signal, user, metadata, makesParents: true });
      const receipt = JSON.stringify({ name: basename(path), path, type: "file", metadata: shown });
      receipts.push(receipt);
      bytes += receipt.length;
    }
    if (receipts.length === 0) throw cannot(ACTION, "invalid", 'the form has no field "file"');
    return c.body(`[${receipts.join()}]`, 200, { "content-type": "application/json" });
  }, { body: c.env.body, action: ACTION, signal: c.var.signal });
}

async function* filesIn(
  c: AppContext,
  body: AsyncIterable<Uint8Array>,
): AsyncGenerator<{ name: string; data: AsyncIterable<Uint8Array> }> {
  const { path = "" } = queryOf(c), type = c.req.header("content-type") ?? "";
  const encoding = c.req.header("content-encoding") ?? "identity";
  if (/^application\/octet-stream(;|$)/i.test(type)) {
    return yield { name: path, data: decoded(body, encoding) };
  }
  // The checksum of gzip comes last, when the form's files would have been stored.
  if (encoding !== "identity") {
    throw cannot(ACTION, "invalid", "only application/octet-stream can be compressed");
  }
  const [, boundary] = /^multipart\/form-data;.*\bboundary="?([^";]{1,70})/i.exec(type) ?? [];
  if (boundary === undefined) {
    throw cannot(ACTION, "invalid", "its type must be application/octet-stream or multipart/form-data");
  }
  let count = 0;
  for await (const { name, filename = "", data } of formParts(body, boundary)) {
    if (name !== "file") {
      throw cannot(ACTION, "invalid", `the form has the unknown field "${excerpt(name, 64)}"`);
    }
    // A signature covers only the path of the query.
    if (path !== "" && ++count > 1) {
      throw cannot(ACTION, "invalid", 'with "path", the form may have one file');
    }
    yield { name: path || filename, data };
  }
}

function decoded(body: AsyncIterable<Uint8Array>, encoding: string): AsyncIterable<Uint8Array> {
  if (encoding === "identity") return body;
  if (encoding !== "gzip") throw cannot(ACTION, "invalid", "its encoding must be gzip or identity");
  // Unlike a DecompressionStream, this inflates no more than its reader takes. The reader gets any error.
  const inflated = pipeline(body, createGunzip({ chunkSize: 64 << 10 }), () => {});
  return mapError(
    inflated,
    (error) =>
      error instanceof RuntimeError
        ? error
        : cannot(ACTION, "invalid", `its gzip is damaged (${reasonOf(error)})`),
  );
}

function metadataOf(c: AppContext): Record<string, string> {
  const entries = Object.entries(c.req.header()).filter(([name]) => name.startsWith(METADATA_HEADER))
    .map(([name, value]) => [name.slice(METADATA_HEADER.length), value]);
  if (entries.every(([key, value]) => key !== "" && /^[ -~]*$/.test(value))) {
    return Object.fromEntries(entries);
  }
  throw cannot(ACTION, "invalid", "its metadata needs keys, and values of printable ASCII");
}

/** Returns the first value of each parameter, which is what a signature covers. */
function queryOf(c: AppContext): { path?: string; username?: string } {
  return { path: c.req.query("path"), username: c.req.query("username") };
}
