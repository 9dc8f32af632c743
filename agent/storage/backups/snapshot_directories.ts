import { snapshotArgument } from "./repository.ts";
import type { ReadRepository } from "./sparse_files.ts";

/** Returns those of the paths that are directories in a volume's snapshot. Each path begins with a slash. */
export async function directoriesInSnapshot(
  snapshot: string,
  { paths, read }: { paths: readonly string[]; read: ReadRepository },
): Promise<string[]> {
  const wanted = paths.map((path) => `/data${path}`);
  const found = new Set<string>();
  const decoder = new TextDecoder();
  let rest = "";
  await read(["ls", "--no-lock", "--json", snapshotArgument(snapshot), ...wanted], (chunk) => {
    const lines = (rest + decoder.decode(chunk, { stream: true })).split("\n");
    rest = lines.pop()!;
    for (const { path, type } of lines.map((line) => JSON.parse(line))) {
      if (type === "dir" && wanted.includes(path)) found.add(path);
    }
  });
  return paths.filter((_, index) => found.has(wanted[index]));
}
