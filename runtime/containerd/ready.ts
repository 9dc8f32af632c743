import { existsSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { RuntimeError } from "../lib/errors.ts";
import type { ContainerdClient } from "./client.ts";

/** Timeout of a readiness probe of containerd, in milliseconds. */
const PROBE_TIMEOUT_MS = 2_000;

/** Delay between readiness probes of containerd, in milliseconds. */
const PROBE_INTERVAL_MS = 10;

/** Returns containerd's version, or undefined if containerd does not respond. */
export async function probe(client: ContainerdClient, signal?: AbortSignal): Promise<string | undefined> {
  // While containerd starts, this check takes a fraction of the CPU time of a failed connection attempt.
  if (!existsSync(client.socket)) return undefined;
  try {
    return (await client.version.version({}, { signal, timeoutMs: PROBE_TIMEOUT_MS })).version;
  } catch (error) {
    if (error instanceof RuntimeError && (error.code === "unavailable" || error.code === "timeout")) {
      return undefined;
    }
    throw error;
  }
}

/**
 * Waits until containerd responds. Returns its version. Throws `timeout` after `timeoutMs`, or the signal's
 * reason.
 */
export async function waitUntilReady(
  client: ContainerdClient,
  options: { timeoutMs: number; signal?: AbortSignal },
): Promise<string> {
  const deadline = AbortSignal.timeout(options.timeoutMs);
  for (;;) {
    options.signal?.throwIfAborted();
    const version = await probe(client, options.signal);
    if (version !== undefined) return version;
    if (deadline.aborted) {
      throw new RuntimeError(
        "timeout",
        `Cannot reach containerd at "${client.socket}": no answer within ${options.timeoutMs} ms`,
      );
    }
    await delay(PROBE_INTERVAL_MS, undefined, { signal: options.signal });
  }
}
