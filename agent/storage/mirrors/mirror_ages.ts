import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { copiesOf } from "../volumes/core/mirroring.ts";
import type { MirrorCopy, Register } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";
import type { MirrorAge } from "./core/protocol.ts";

/** Timeout for a mirror's response, in milliseconds. */
const ANSWER_MS = 4_000;
/**
 * Timeout for a mirror to report how recent its copy is, in milliseconds. It applies if the primary's own
 * disk may have been rolled back to a snapshot. The primary has then just booted, and needs extra time to
 * find the other nodes.
 */
const RETRY_TIMEOUT_MS = 15_000;
const RETRY_MS = 250;
/** Timeout for a mirror to report why it has failed, in milliseconds. It is short because a failover may be waiting. */
const FAULT_MS = 500;

/**
 * Asks a mirror how recent its copy is. With `shouldRetry`, failed calls are retried. Throws only if the
 * agent stops.
 */
export async function askAge(
  { nodes, signal, log }: MirrorContext,
  { mirror, value, shouldRetry }: { mirror: MirrorCopy; value: Register; shouldRetry: boolean },
): Promise<MirrorAge> {
  using scope = new AbortScope([signal], {
    timeoutMs: shouldRetry ? RETRY_TIMEOUT_MS : ANSWER_MS,
    ignoresStalls: true,
  });
  for (; !nodes.isRevoked(mirror.nodeId); await sleep(RETRY_MS, signal)) {
    try {
      return await nodes.peer(mirror, value).inspect(scope.signal);
    } catch (error) {
      signal.throwIfAborted();
      if (error instanceof RuntimeError && error.code === "not-found") break;
      if (shouldRetry && !scope.signal.aborted) continue;
      log.warn("a mirror has failed", { volume: value.name, reason: reasonOf(error) });
      return "silent";
    }
  }
  return "gone";
}

/**
 * Returns why each unusable mirror of a volume is unusable, by copy id. `failures` has the reasons that the
 * primary knows already. Never throws.
 */
export async function faultsOf(
  { nodes, signal }: MirrorContext,
  { mount: { value, isOpen }, failures }: {
    mount: { value: Register; isOpen: boolean };
    failures: ReadonlyMap<string, string>;
  },
): Promise<Map<string, string>> {
  using scope = new AbortScope([signal], { timeoutMs: FAULT_MS });
  const faults = new Map<string, string>();
  await Promise.all(
    copiesOf(value).filter(({ id }) => id !== value.copyId).map(async (mirror) => {
      const ask = () =>
        nodes.peer(mirror, value).inspect(scope.signal).then(
          ({ exportFailure }) => isOpen ? exportFailure : undefined,
          (error) => scope.signal.aborted ? "it does not respond" : reasonOf(error),
        );
      const fault = nodes.faultOf(mirror.nodeId) ?? failures.get(mirror.id) ?? await ask();
      if (fault !== undefined) faults.set(mirror.id, fault);
    }),
  );
  return faults;
}
