import { RuntimeError } from "../../runtime/lib/errors.ts";
import { readIfExists, writeAtomically } from "../../runtime/lib/files.ts";
import { formatRefusal, FORMATS } from "../../runtime/lib/formats.ts";

/** File in the data directory with the version of all that the node stores, as a decimal number. */
export const FORMAT_FILE = "format";

/** The version that 0.2.0 writes. Its agents do not work beside later ones, so only an operator raises it. */
export const UNCONVERTED_FORMAT = "1";

/** What an operator must know before a node of 0.2.0 is changed. A shell script has it in single quotes. */
export const UPGRADE_NOTICE =
  "the upgrade from version 0.2.0 stops the applications and all agents first, and has no way back. " +
  'With 0.2.0, run "hypercore stop APP" for each application, and "systemctl stop hypercore" on all nodes. ' +
  'Then, on each node, get the new version with "hypercore upgrade" or apt, and run "hypercore agent --convert-data"';

/** Returns the version that a data directory states; undefined if it states none. Throws Deno's errors. */
export async function readDataFormat(dataDir: string): Promise<string | undefined> {
  return (await readIfExists(`${dataDir}/${FORMAT_FILE}`))?.trim();
}

/** Throws `precondition` unless a build that writes version `supported` can use a data directory. Changes nothing. */
export async function checkDataFormat(dataDir: string, supported: number = FORMATS.data): Promise<void> {
  const refusal = formatRefusal(await readDataFormat(dataDir), supported);
  if (refusal === undefined) return;
  throw new RuntimeError("precondition", `Cannot use the data directory "${dataDir}": ${refusal}`);
}

/** Throws as {@linkcode checkDataFormat}, and also if a data directory still belongs to version 0.2.0. Changes nothing. */
export async function checkConverted(dataDir: string, supported?: number): Promise<void> {
  await checkDataFormat(dataDir, supported);
  if (await readDataFormat(dataDir) !== UNCONVERTED_FORMAT) return;
  throw new RuntimeError("precondition", `Cannot use the data directory "${dataDir}" yet: ${UPGRADE_NOTICE}`);
}

/** Gives a locked data directory this build's version, before anything is stored in it. Throws as {@linkcode checkDataFormat}. */
export async function markDataFormat(dataDir: string): Promise<void> {
  if (await readDataFormat(dataDir) === `${FORMATS.data}`) return;
  await checkDataFormat(dataDir);
  await writeAtomically(`${dataDir}/${FORMAT_FILE}`, `${FORMATS.data}\n`);
}
