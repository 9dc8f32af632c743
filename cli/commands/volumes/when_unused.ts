import { Code, ConnectError } from "@connectrpc/connect";
import { retry } from "../../../runtime/lib/retry.ts";
import type { Io } from "../../io.ts";

/** How often a call about a volume that is still in use is tried, and the pause between two attempts in milliseconds. */
const ATTEMPTS = 30;
const PAUSE_MS = 500;

/** Repeats a call about a volume, whose node rejects it while it is still removing the last replica, or ending a move or a backup. */
export function whenUnused<T>(
  call: () => Promise<T>,
  { io, signal = new AbortController().signal }: { io: Pick<Io, "sleep">; signal?: AbortSignal },
): Promise<T> {
  return retry(call, {
    isRetryable: (error) => ConnectError.from(error).code === Code.FailedPrecondition,
    maxAttempts: ATTEMPTS,
    pause: () => io.sleep(PAUSE_MS, signal),
  });
}
