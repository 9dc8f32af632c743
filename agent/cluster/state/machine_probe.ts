import net from "node:net";
import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import type { HostPort } from "../../config.ts";
import { MACHINE_RETRY_MS } from "./core/limits.ts";

/** Errors of connect(2) that a machine without power or cable causes. */
const SILENCE = ["EHOSTUNREACH", "EHOSTDOWN", "ENETUNREACH", "ETIMEDOUT"];

/** `open` if a TCP connection was accepted, and `silent` if none was accepted or refused in time. */
type PortAnswer = "open" | "silent" | "other";

/**
 * Tries TCP connections for up to `withinMs`. Returns `other` after a refusal, after an error of this machine, or if `signal` aborts.
 * Sends no data.
 */
export async function probePort(
  { host, port }: HostPort,
  { withinMs, signal }: { withinMs: number; signal: AbortSignal },
): Promise<PortAnswer> {
  using stack = new DisposableStack();
  const scope = stack.use(new AbortScope([signal], { timeoutMs: withinMs, ignoresStalls: true }));
  if (signal.aborted) return "other";
  const { promise, resolve } = Promise.withResolvers<PortAnswer>();
  scope.signal.addEventListener("abort", () => resolve(signal.aborted ? "other" : "silent"));
  const attempt = () => {
    const socket = stack.adopt(net.connect({ host, port }), (each) => each.destroy());
    socket.on("connect", () => resolve("open"));
    socket.on("error", ({ code = "" }: NodeJS.ErrnoException) => SILENCE.includes(code) || resolve("other"));
  };
  stack.adopt(setInterval(attempt, MACHINE_RETRY_MS), clearInterval);
  attempt();
  return await promise;
}

/** Number and interval of the probes of {@linkcode measureLoss}. */
export interface ProbeSeries {
  count: number;
  intervalMs: number;
}

/** Enough to show that a link is good. */
export const BRIEF_PROBES: ProbeSeries = { count: 20, intervalMs: 10 };
/** Enough to tell a bad link from a short interruption. */
export const LONG_PROBES: ProbeSeries = { count: 40, intervalMs: 75 };
/** Timeout of a probe, milliseconds. Less than the second after which Linux repeats a SYN, which would hide its loss. */
const ANSWER_MS = 700;

/**
 * Returns the share of TCP connections that a machine neither accepts nor refuses at the first attempt, from 0 to 1. Its kernel answers,
 * so load hardly matters. If `signal` aborts, the remaining probes count as lost. Sends no data.
 */
export async function measureLoss(
  address: HostPort,
  { count, intervalMs, signal }: ProbeSeries & { signal: AbortSignal },
): Promise<number> {
  const answers: Promise<boolean>[] = [];
  while (answers.length < count && !signal.aborted) {
    answers.push(answersAtOnce(address, signal));
    await sleep(intervalMs);
  }
  return (count - (await Promise.all(answers)).filter(Boolean).length) / count;
}

async function answersAtOnce({ host, port }: HostPort, signal: AbortSignal): Promise<boolean> {
  using scope = new AbortScope([signal], { timeoutMs: ANSWER_MS, ignoresStalls: true });
  const socket = net.connect({ host, port });
  return await new Promise<boolean>((resolve) => {
    scope.signal.addEventListener("abort", () => resolve(false));
    socket.on("connect", () => resolve(true));
    socket.on("error", ({ code }: NodeJS.ErrnoException) => resolve(code === "ECONNREFUSED"));
  }).finally(() => socket.destroy());
}
