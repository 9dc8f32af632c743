import { Code, ConnectError } from "@connectrpc/connect";
import { retry } from "../../../runtime/lib/retry.ts";
import type { Io } from "../../io.ts";

/**
 * Maximum number of attempts for a call on a volume that is still in use. `PAUSE_MS` is the delay between
 * attempts.
 */
const ATTEMPTS = 30;
const PAUSE_MS = 500;

/**
 * Retries a call on a volume while the volume's node rejects it as in use. That happens while the node is
 * still removing the last replica, or finishing a move or a backup.
 */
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
