import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { seededRandom } from "../../../../gossip/mod.ts";
import { SEED } from "../../../../tests/support/seed.ts";
import { formParts, MAX_PART_HEADER_BYTES } from "./multipart.ts";

const random = seededRandom(SEED);
const textOf = (pieces: string[], most: number) =>
  Array.from({ length: random.int(most) }, () => pieces[random.int(pieces.length)]).join("");

async function* inPieces(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < bytes.length;) yield bytes.subarray(at, at += 1 + random.int(60));
}

/** Adds each complete file to `files`. */
async function parse(body: Uint8Array, boundary: string, files: string[][] = []): Promise<string[][]> {
  for await (const { filename = "", data } of formParts(inPieces(body), boundary)) {
    files.push([filename, Buffer.concat(await Array.fromAsync(data)).toString()]);
  }
  return files;
}

Deno.test("a form has the same files however it is split, and a form that is cut off has no partial file", async () => {
  for (let round = 0; round < 200; round++) {
    const files = Array.from({ length: random.int(4) }, () => [
      `a${textOf(["/", '"', "ü", " ", ";", "name=", "%41"], 6)}`,
      textOf(["\r\n", "--", "\r\n--", "\r\n--en", "\r\n\r\n", "x", "ü"], 30),
    ]);
    const parts = files.map(([name, content]) =>
      `--end\r\nContent-Disposition: form-data; name="file"; filename="${
        name.replaceAll('"', round % 2 ? "%22" : '\\"')
      }"\r\nContent-Type: text/plain\r\n\r\n${content}\r\n`
    );
    const body = Buffer.from(`${parts.join("")}--end--`);
    assert.deepEqual(await parse(body, "end"), files);
    const complete: string[][] = [];
    await assert.rejects(parse(body.subarray(0, random.int(body.length)), "end", complete), /cut off/);
    assert.deepEqual(complete, files.slice(0, complete.length));
  }
});

Deno.test("a file that contains the boundary is rejected, not shortened", async () => {
  const body = '--end\r\nContent-Disposition: form-data; name="file"\r\n\r\none\r\n--ending\r\n--end--';
  const complete: string[][] = [];
  await assert.rejects(parse(Buffer.from(body), "end", complete), /contains its boundary/);
  assert.deepEqual(complete, []);
});

Deno.test("a part needs a name, and headers of a limited size", async () => {
  await assert.rejects(parse(Buffer.from("--end\r\n\r\ntext\r\n--end--"), "end"), /has no name/);
  const long = Buffer.from(`--end\r\n${"x".repeat(2 * MAX_PART_HEADER_BYTES)}`);
  await assert.rejects(parse(long, "end"), /a header has over/);
});
