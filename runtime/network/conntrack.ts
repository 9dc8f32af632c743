import { RuntimeError } from "../lib/errors.ts";
import type { RunCommand } from "../lib/command.ts";
import { MAX_LISTING_BYTES } from "./nft.ts";

const TIMEOUT_MS = 30_000;

/**
 * Runs `conntrack` and returns its output. Ignores the exit code, which is 1 if no connection matches. Returns an empty string if
 * the program is not installed.
 */
export async function conntrack(run: RunCommand, args: readonly string[]): Promise<string> {
  try {
    const request = { program: "conntrack", args, timeoutMs: TIMEOUT_MS, maxOutputBytes: MAX_LISTING_BYTES };
    return (await run(request)).stdout;
  } catch (error) {
    if (error instanceof RuntimeError && error.code === "precondition") return "";
    throw error;
  }
}
