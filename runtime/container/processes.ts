/** Clock ticks per second in /proc; fixed by the kernel's interface. */
const TICKS_PER_SECOND = 100;
/** Index of the start time among the fields of /proc/PID/stat after the command name. The unit is ticks since boot; see proc(5). */
const START_FIELD = 19;

/**
 * Returns the age of a process in milliseconds, or undefined if it does not exist. Uses the monotonic clock CLOCK_BOOTTIME, which
 * also counts the time in system suspend.
 */
export function processAgeMs(pid: number): number | undefined {
  try {
    return parseAgeMs(Deno.readTextFileSync(`/proc/${pid}/stat`), Deno.readTextFileSync("/proc/uptime"));
  } catch {
    return undefined; // the process has ended
  }
}

/**
 * Calculates the age of a process in milliseconds from the contents of `/proc/PID/stat` and `/proc/uptime`. Returns undefined if
 * they are malformed.
 */
export function parseAgeMs(stat: string, uptime: string): number | undefined {
  // The name is in parentheses and may contain any character.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  const startMs = Number(fields[START_FIELD]) * 1000 / TICKS_PER_SECOND;
  const nowMs = Number(uptime.split(" ")[0]) * 1000;
  const ageMs = Math.round(nowMs - startMs);
  return Number.isFinite(ageMs) ? Math.max(0, ageMs) : undefined;
}
