import { RuntimeError } from "../../runtime/lib/errors.ts";
import { readIfExists, writeAtomically } from "../../runtime/lib/files.ts";
import { type FormatRange, formatRefusal, FORMATS } from "../../runtime/lib/formats.ts";

/** File in the data directory with the version of all that the node stores, as a decimal number. */
export const FORMAT_FILE = "format";

/** Returns the version that a data directory states; undefined if it states none. Throws Deno's errors. */
export async function readDataFormat(dataDir: string): Promise<string | undefined> {
  return (await readIfExists(`${dataDir}/${FORMAT_FILE}`))?.trim();
}

/** Throws `precondition` unless this build, or one that reads the versions `readable`, can use a data directory. Changes nothing. */
export async function checkDataFormat(dataDir: string, readable?: FormatRange): Promise<void> {
  const refusal = formatRefusal("data", await readDataFormat(dataDir), readable);
  if (refusal === undefined) return;
  throw new RuntimeError("precondition", `Cannot use the data directory "${dataDir}": ${refusal}`);
}

/** Gives a locked data directory this build's version, before anything is stored in it. Throws as {@linkcode checkDataFormat}. */
export async function markDataFormat(dataDir: string): Promise<void> {
  if (await readDataFormat(dataDir) === `${FORMATS.data}`) return;
  await checkDataFormat(dataDir);
  await writeAtomically(`${dataDir}/${FORMAT_FILE}`, `${FORMATS.data}\n`);
}
