import { reasonOf } from "../../runtime/lib/errors.ts";
import { makeDirectory, requirePrivate, writeAtomically } from "../../runtime/lib/files.ts";
import { decodeText } from "../../runtime/lib/text_files/decode.ts";

/** Name of the token file in the data directory. */
export const TOKEN_FILE = "token";
/** Number of random bytes in a token. */
export const TOKEN_BYTES = 32;

const TOKEN = /^[\x21-\x7e]{16,512}$/;

/**
 * Loads the API token from the data directory, or creates it with mode 0600 if the file is missing or empty. Agents that start
 * concurrently get the same token. Throws an Error with the file's path on failure.
 */
export async function loadToken(dataDir: string): Promise<string> {
  const path = `${dataDir}/${TOKEN_FILE}`;
  try {
    return await readToken(path) ?? await makeToken(dataDir, path);
  } catch (error) {
    const reason = reasonOf(error);
    throw new Error(`Cannot load the API token "${path}": ${reason}`, { cause: error });
  }
}

/**
 * Locks the token file until the result is disposed. Returns undefined if the file does not exist. The lock
 * tells CLI commands that the agent is the process listening on the API port. While the agent is not running,
 * any local user could listen on that port to steal the token.
 */
export async function lockToken(dataDir: string): Promise<Disposable | undefined> {
  using stack = new DisposableStack();
  try {
    await stack.use(await Deno.open(`${dataDir}/${TOKEN_FILE}`)).lock(true);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
  return stack.move();
}

async function readToken(path: string): Promise<string | undefined> {
  let text: string;
  try {
    requirePrivate(await Deno.lstat(path));
    text = decodeText(await Deno.readFile(path)).trim();
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
  // A file that is empty or all zeros has lost its content in a crash, so it is deleted and recreated.
  if (/^\0*$/.test(text)) return void await Deno.remove(path);
  if (!TOKEN.test(text)) {
    throw new Error("it does not hold 16 to 512 printable characters; delete it to get a new token");
  }
  return text;
}

/** Creates the token file and returns the token. If another process has created the file first, returns the token in that file. */
async function makeToken(dataDir: string, path: string): Promise<string> {
  const token = crypto.getRandomValues(new Uint8Array(TOKEN_BYTES)).toHex();
  await makeDirectory(dataDir);
  try {
    await writeAtomically(path, `${token}\n`, { createNew: true });
    return token;
  } catch (error) {
    if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
    const winner = await readToken(path);
    if (winner === undefined) throw error;
    return winner;
  }
}
