import net from "node:net";
import { AbortScope } from "../../../runtime/lib/async.ts";
import type { HostPort } from "../../config.ts";
import { MACHINE_PROBE_MS, MACHINE_RETRY_MS } from "./core/limits.ts";

/** Errors of connect(2) that a machine without power or cable causes. */
const SILENCE = ["EHOSTUNREACH", "EHOSTDOWN", "ENETUNREACH", "ETIMEDOUT"];

/**
 * Reports whether a machine neither accepts nor refuses any TCP connection within {@linkcode MACHINE_PROBE_MS}. Reports false if that is
 * unknown: after an error of this machine, or if `signal` aborts. Sends no data.
 */
export async function isMachineSilent({ host, port }: HostPort, signal: AbortSignal): Promise<boolean> {
  using stack = new DisposableStack();
  const scope = stack.use(new AbortScope([signal], { timeoutMs: MACHINE_PROBE_MS, ignoresStalls: true }));
  if (signal.aborted) return false;
  const { promise, resolve } = Promise.withResolvers<boolean>();
  scope.signal.addEventListener("abort", () => resolve(!signal.aborted));
  const attempt = () => {
    const socket = stack.adopt(net.connect({ host, port }), (each) => each.destroy());
    socket.on("connect", () => resolve(false));
    socket.on("error", ({ code = "" }: NodeJS.ErrnoException) => SILENCE.includes(code) || resolve(false));
  };
  stack.adopt(setInterval(attempt, MACHINE_RETRY_MS), clearInterval);
  attempt();
  return await promise;
}
