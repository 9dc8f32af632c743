import { RuntimeError } from "../lib/errors.ts";

/**
 * Calls `prepare` to create a snapshot, and retries once if the snapshot's directory already exists. Such a directory is left over
 * if containerd is killed before it records a snapshot. The retry succeeds, because the failed attempt removes the directory.
 */
export async function prepareWithRetry<T>(prepare: () => Promise<T>): Promise<T> {
  try {
    return await prepare();
  } catch (error) {
    if (!(error instanceof RuntimeError && /failed to rename: .*: file exists$/.test(error.message))) {
      throw error;
    }
    return await prepare();
  }
}
