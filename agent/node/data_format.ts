import { Mutex } from "async-mutex";
import { cannot } from "../../runtime/lib/errors.ts";
import { readIfExists, writeAtomically } from "../../runtime/lib/files.ts";
import { type FormatRange, formatRefusal, OLDEST_FORMATS } from "../../runtime/lib/formats.ts";

/**
 * File in the data directory that holds the format version of the node's stored data, as a decimal number.
 */
export const FORMAT_FILE = "format";
/** Keeps a concurrent write of a lower version from replacing a higher one. */
const marks = new Mutex();

/**
 * Returns the format version of a data directory, or undefined if it has no format file. Throws Deno's file
 * system errors.
 */
export async function readDataFormat(dataDir: string): Promise<string | undefined> {
  return (await readIfExists(`${dataDir}/${FORMAT_FILE}`))?.trim();
}

/**
 * Throws `precondition` if the data directory's format version is not in `readable`, which defaults to the
 * versions that this build reads. Changes nothing.
 */
export async function checkDataFormat(dataDir: string, readable?: FormatRange): Promise<void> {
  const refusal = formatRefusal("data", await readDataFormat(dataDir), readable);
  if (refusal === undefined) return;
  throw cannot(`use the data directory "${dataDir}"`, "precondition", refusal);
}

/**
 * Raises the format version of a data directory to at least `version`. Call it with the directory locked,
 * before storing anything. Throws like {@linkcode checkDataFormat}.
 */
export async function markDataFormat(dataDir: string, version: number = OLDEST_FORMATS.data): Promise<void> {
  await marks.runExclusive(async () => {
    await checkDataFormat(dataDir);
    if (Number(await readDataFormat(dataDir) ?? 0) >= version) return;
    await writeAtomically(`${dataDir}/${FORMAT_FILE}`, `${version}\n`);
  });
}
