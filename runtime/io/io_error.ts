import { cannot, reasonOf, RuntimeError, type RuntimeErrorCode } from "../lib/errors.ts";

/**
 * Converts a file system error to a RuntimeError `Cannot <action>: <reason>`; RuntimeErrors are returned
 * unchanged.
 */
export function errorFromIo(error: unknown, action: string): RuntimeError {
  if (error instanceof RuntimeError) return error;
  const reason = reasonOf(error);
  return cannot(action, codeOf(error), reason, { cause: error });
}

/** Creates a directory that only its owner can use, with its parents. Throws RuntimeError. */
export async function makePrivateDirectory(path: string): Promise<void> {
  try {
    await Deno.mkdir(path, { recursive: true, mode: 0o700 });
  } catch (error) {
    throw errorFromIo(error, `make directory "${path}"`);
  }
}

function codeOf(error: unknown): RuntimeErrorCode {
  if (error instanceof Deno.errors.NotFound) return "not-found";
  if (error instanceof Deno.errors.AlreadyExists) return "already-exists";
  if (error instanceof Deno.errors.PermissionDenied) return "precondition";
  const code = (error as { code?: unknown } | null)?.code;
  if (code === "ENOSPC" || code === "EDQUOT" || code === "EMFILE" || code === "ENFILE") return "exhausted";
  if (code === "EROFS") return "precondition";
  return "failed";
}

/** Returns the names in a directory; none if it is missing. Throws RuntimeError. */
export function namesIn(path: string): string[] {
  try {
    return Array.from(Deno.readDirSync(path), (entry) => entry.name);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound || error instanceof Deno.errors.NotADirectory) return [];
    throw errorFromIo(error, `list directory "${path}"`);
  }
}
