import { existsSync } from "node:fs";
import { AbortScope, sleep } from "../lib/async.ts";
import { backoffMs } from "../lib/backoff.ts";
import { cannot, isUnreachable, RuntimeError } from "../lib/errors.ts";
import { retry } from "../lib/retry.ts";
import type { ContainerdClient } from "./client.ts";

/** Default time limit for retries while containerd is unreachable, in milliseconds. */
const CONTAINERD_ABSENCE_MS = 30_000;

/** Exponential backoff between attempts while containerd is unreachable, in milliseconds. */
const RETRY_BACKOFF = { firstMs: 20, maxMs: 500 };

export interface RetryWhileUnavailableOptions {
  signal?: AbortSignal;
  /**
   * How long to keep retrying while containerd does not respond, in milliseconds. The default is {@linkcode
   * CONTAINERD_ABSENCE_MS}.
   */
  absenceMs?: number;
}

/**
 * Runs an idempotent operation. While it fails with `unavailable`, retries it with exponential backoff for up to `absenceMs`. This
 * error means that containerd or a dying shim does not respond.
 */
export async function retryWhileUnavailable<T>(
  work: () => Promise<T>,
  options: RetryWhileUnavailableOptions = {},
): Promise<T> {
  const { signal, absenceMs = CONTAINERD_ABSENCE_MS } = options;
  return await retry(work, {
    isRetryable: (error) => error instanceof RuntimeError && error.code === "unavailable" && !signal?.aborted,
    giveUpAfterMs: absenceMs,
    pause: (retries) => sleep(backoffMs(retries, RETRY_BACKOFF), signal),
  });
}

/** Timeout of a readiness probe of containerd, in milliseconds. */
const PROBE_TIMEOUT_MS = 2_000;

/** Delay between readiness probes of containerd, in milliseconds. */
const PROBE_INTERVAL_MS = 10;

/** Returns containerd's version, or undefined if containerd does not respond. */
export async function probe(client: ContainerdClient, signal?: AbortSignal): Promise<string | undefined> {
  // Check for the socket file first. While containerd is still starting, this takes a fraction of the CPU
  // time of a failed connection attempt.
  if (!existsSync(client.socket)) return undefined;
  try {
    return (await client.version.version({}, { signal, timeoutMs: PROBE_TIMEOUT_MS })).version;
  } catch (error) {
    if (isUnreachable(error)) return undefined;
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
  using deadline = new AbortScope([], { timeoutMs: options.timeoutMs });
  for (;;) {
    options.signal?.throwIfAborted();
    const version = await probe(client, options.signal);
    if (version !== undefined) return version;
    if (deadline.signal.aborted) {
      const reason = `no response within ${options.timeoutMs} ms`;
      throw cannot(`reach containerd at "${client.socket}"`, "timeout", reason);
    }
    await sleep(PROBE_INTERVAL_MS, options.signal);
  }
}

/**
 * Calls `prepare` to create a snapshot, and retries once if the snapshot's directory already exists. Such a directory is left over
 * if containerd is killed before it records a snapshot. The retry succeeds, because the failed attempt removes the directory.
 */
export async function prepareWithRetry<T>(prepare: () => Promise<T>): Promise<T> {
  return await retry(prepare, {
    isRetryable: (error) =>
      error instanceof RuntimeError && /failed to rename: .*: file exists$/.test(error.message),
    maxAttempts: 2,
  });
}
