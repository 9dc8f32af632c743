/** Inspects the metadata of local files. File contents are read only through project_path.ts. */

/** Returns the metadata of a file or directory, or undefined if it does not exist. */
export function statOf(path: string): Deno.FileInfo | undefined {
  try {
    return Deno.statSync(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound || error instanceof Deno.errors.NotADirectory) return undefined;
    throw error;
  }
}

/** Reports whether a path is a symbolic link. */
export function isLink(path: string): boolean {
  try {
    return Deno.lstatSync(path).isSymlink;
  } catch {
    return false; // Ignore the error here. It is reported later, when the path is opened.
  }
}

/** Describes why a file could not be read, without the file's path. */
export function fileProblem(error: unknown): string {
  if (error instanceof Deno.errors.NotFound) return "there is no such file";
  if (error instanceof Deno.errors.PermissionDenied) return "permission denied";
  if (error instanceof Deno.errors.IsADirectory) return "it is a directory";
  return (error as Error).message.replace(/ \(os error \d+\).*$/, "");
}
