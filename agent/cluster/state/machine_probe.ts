import net from "node:net";
import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { HostPort } from "../../config.ts";
import { MACHINE_RETRY_MS } from "../core/limits.ts";

/** Error codes of connect(2) if the target machine is powered off or disconnected. */
const SILENCE = ["EHOSTUNREACH", "EHOSTDOWN", "ENETUNREACH", "ETIMEDOUT"];

/**
 * Result of a port probe: `open` if a TCP connection was accepted, `silent` if there was no response in time,
 * and `other` otherwise, for example after a refusal.
 */
type PortAnswer = "open" | "silent" | "other";

/**
 * Repeatedly tries to open a TCP connection, for up to `withinMs`. Returns `other` after a refusal, after a
 * local error, or if `signal` aborts. Sends no data.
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
  attempt();
  stack.use(repeat(attempt, { pauseMs: MACHINE_RETRY_MS }));
  return await promise;
}

/** Number and interval of the probes of {@linkcode measureLoss}. */
export interface ProbeSeries {
  count: number;
  intervalMs: number;
}

/** A short series of probes, enough to show that a link is healthy. */
export const BRIEF_PROBES: ProbeSeries = { count: 20, intervalMs: 10 };
/** A longer series of probes, enough to distinguish a lossy link from a short interruption. */
export const LONG_PROBES: ProbeSeries = { count: 40, intervalMs: 75 };
/**
 * Timeout of a probe, in milliseconds. It is below one second, after which Linux retransmits a SYN and would
 * hide the lost packet.
 */
const ANSWER_MS = 700;

/**
 * Measures packet loss to a machine. Returns the fraction (0 to 1) of TCP connection attempts that the
 * machine neither accepts nor refuses at the first try. The machine's kernel responds, so its load hardly
 * matters. If `signal` aborts, the remaining probes count as lost. Sends no data.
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
