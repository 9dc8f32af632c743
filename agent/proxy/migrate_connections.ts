import type { Log } from "../../runtime/lib/log.ts";
import { untilAborted } from "../../runtime/lib/async.ts";
import { isWithin } from "./within.ts";

const SETTING = "/proc/sys/net/ipv4/tcp_migrate_req";
/**
 * Timeout for acquiring the lock, in milliseconds. Another proxy on this machine holds the lock while it replaces its listeners.
 */
const LOCK_WAIT_MS = 10_000;

/**
 * Enables the kernel setting tcp_migrate_req until the result is disposed. When a listener closes, the kernel then moves the
 * connections in its accept queue to a newer listener of the port, instead of resetting them.
 *
 * A lock ensures that only one proxy per machine changes the setting at a time; otherwise, one proxy could restore it while another
 * still needs it. The wait for the lock is bounded, because any process can hold it. Rejects with the reason of `signal` if that aborts
 * during the wait.
 */
export async function migrateConnections(log: Pick<Log, "warn">, signal: AbortSignal): Promise<Disposable> {
  using stack = new DisposableStack();
  const file = await Deno.open(SETTING).catch(() => undefined); // reported below
  if (file !== undefined) {
    stack.use(file);
    await isWithin(untilAborted(file.lock(true), signal), LOCK_WAIT_MS);
  }
  try {
    const before = await Deno.readTextFile(SETTING);
    if (before !== "1\n") {
      await Deno.writeTextFile(SETTING, "1\n");
      stack.defer(() => Deno.writeTextFileSync(SETTING, before));
    }
  } catch (error) {
    log.warn("connections arriving during the certificate change may be reset", {
      setting: SETTING,
      error: String(error),
    });
  }
  return stack.move();
}
