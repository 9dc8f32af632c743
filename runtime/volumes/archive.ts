import { FileHelper } from "./file_helper.ts";

/** Options of GNU tar that preserve all metadata of a volume's files. */
const COMPLETE = ["--numeric-owner", "--xattrs", "--xattrs-include=*", "--acls", "--sparse", "--file=-"];

/** Yields a tar archive of a directory's files. Throws if files change during the operation. */
export async function* packFiles(path: string, signal: AbortSignal): AsyncGenerator<Uint8Array> {
  const args = ["--create", ...COMPLETE, "--directory", path, "."];
  await using process = new FileHelper("tar", args, { readable: [path], signal });
  yield* process.output;
  await process.end();
}

/** Extracts a tar archive to a directory. Throws if the archive is damaged or incomplete. */
export async function unpackFiles(
  path: string,
  data: AsyncIterable<Uint8Array>,
  signal: AbortSignal,
): Promise<void> {
  const args = ["--extract", "--preserve-permissions", "--same-owner", ...COMPLETE, "--directory", path];
  await using process = new FileHelper("tar", args, { writable: [path], signal });
  const fed = process.feed(data);
  await process.end();
  // tar does not detect truncation between two files, so an error of the data source is thrown here.
  const failure = await fed;
  if (failure !== undefined) throw failure;
}
