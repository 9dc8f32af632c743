import { Buffer } from "node:buffer";
import type { RepositoryFiles } from "../../storage/backups/repository.ts";

/** How many of the latest lock files stay readable. Each has a few hundred bytes. */
export const MAX_LASTING_LOCKS = 1_024;

/**
 * Returns a view of a repository that several restic processes share, in which a removed lock file is no longer listed,
 * but can still be read.
 *
 * A starting process lists the locks and then reads them. If another process removes its lock in between, restic 0.14
 * retries the read for longer than workloads may be paused.
 */
export function withLastingLocks(files: RepositoryFiles): RepositoryFiles {
  const locks = new Map<string, Buffer>();
  return {
    ...files,
    async write(file, content, signal) {
      if (file.type !== "locks") return await files.write(file, content, signal);
      const lock = Buffer.concat(await Array.fromAsync(content));
      locks.set(file.name, lock);
      const [oldest] = locks.keys();
      if (locks.size > MAX_LASTING_LOCKS) locks.delete(oldest);
      await files.write(file, ReadableStream.from([lock]), signal);
    },
    read(file, range, signal) {
      const lock = file.type === "locks" ? locks.get(file.name) : undefined;
      if (lock === undefined) return files.read(file, range, signal);
      return ReadableStream.from([lock.subarray(range.offset).subarray(0, range.length)]);
    },
  };
}
