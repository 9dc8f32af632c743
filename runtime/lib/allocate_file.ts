import { RuntimeError } from "./errors.ts";
import { runCommand } from "./command.ts";

const TIMEOUT_MS = 5 * 60_000;

/**
 * Allocates disk space for the first `bytes` of a file without changing its data; creates the file if necessary. Returns false if the
 * file system cannot do that. Throws `failed` for other errors, such as a full disk.
 */
export async function allocateFile(path: string, bytes: number, signal?: AbortSignal): Promise<boolean> {
  const args = ["--length", String(bytes), "--", path];
  const { code, stderr } = await runCommand({ program: "fallocate", args, timeoutMs: TIMEOUT_MS, signal });
  if (code === 0) return true;
  if (/not supported|unsupported/i.test(stderr)) return false;
  throw new RuntimeError("failed", `Cannot allocate "${path}": ${stderr.trim()}`);
}
