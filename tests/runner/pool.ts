import { cpus } from "node:os";

/** Interval at which the pool may grow by one task, milliseconds. */
const CHECK_MS = 2_000;
/** Idle CPU time per elapsed time, in cores, from which the machine has room for another task. */
const SPARE_CORES = 0.25;

/** Numbers of tasks at a time: `min` always, and up to `max` while CPU time is left over. */
export interface Concurrency {
  min: number;
  max: number;
}

/**
 * Runs tasks in their order. Some tests compute and others mostly wait, so any fixed number of them would overload the machine at one
 * time, and leave it idle at another. `idleMs` returns the idle time of all cores so far.
 */
export async function runPooled(
  tasks: readonly (() => Promise<void>)[],
  { min, max }: Concurrency,
  idleMs = () => cpus().reduce((sum, { times }) => sum + times.idle, 0),
): Promise<void> {
  const pending = [...tasks], ended = Promise.withResolvers<void>();
  let running = 0, lastIdleMs = idleMs();
  const fillTo = (count: number) => {
    for (; running < count && pending.length > 0; running++) {
      pending.shift()!().then(() => {
        running--;
        fillTo(min);
      }, ended.reject);
    }
    if (running === 0) ended.resolve();
  };
  const timer = setInterval(() => {
    const beforeMs = lastIdleMs;
    lastIdleMs = idleMs();
    if (lastIdleMs - beforeMs >= SPARE_CORES * CHECK_MS) fillTo(Math.min(running + 1, max));
  }, CHECK_MS);
  fillTo(min);
  await ended.promise.finally(() => clearInterval(timer));
}
