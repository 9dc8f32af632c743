/** Result of {@linkcode wrk}. */
export interface WrkResult {
  requests: number;
  requestsPerSecond: number;
  p50Ms: number;
  p99Ms: number;
}

/** Additional timeout for wrk after the duration of the measurement, seconds. */
const WRK_GRACE_SECONDS = 20;
/** Ticks per second of the kernel's CPU accounting (USER_HZ), the same on all Linux systems. */
const TICKS_PER_SECOND = 100;

/** Loads `url` with wrk. Throws if it fails, or if a response was not 2xx or a connection failed. */
export async function wrk(
  url: string,
  { seconds, connections, headers = [], timeoutSeconds = 2, wrapper = [] }: {
    seconds: number;
    connections: number;
    /** Timeout of a response; exceeding it is a failure. */
    timeoutSeconds?: number;
    /** Additional header lines of each request. */
    headers?: readonly string[];
    /** Command that runs wrk, such as `nsenter`; none by default. */
    wrapper?: readonly string[];
  },
): Promise<WrkResult> {
  const [program, ...args] = [...wrapper, "wrk"];
  const { stdout, stderr } = await new Deno.Command(program, {
    args: [
      ...args,
      ...["-t1", `-c${connections}`, `-d${seconds}`, "--latency", `--timeout=${timeoutSeconds}s`],
      ...["Host: app.test", ...headers].flatMap((header) => ["-H", header]),
      url,
    ],
    signal: AbortSignal.timeout((seconds + WRK_GRACE_SECONDS) * 1000),
  }).output();
  const text = new TextDecoder().decode(stdout);
  const number = (pattern: RegExp) => Number(pattern.exec(text)?.[1]);
  const percentile = (share: number) => {
    const [, value, unit] = new RegExp(`${share}%\\s+([\\d.]+)(us|ms|s)`).exec(text) ?? [];
    return Number(value) * { us: 0.001, ms: 1, s: 1000 }[unit as "us" | "ms" | "s"];
  };
  const requests = number(/(\d+) requests in/);
  if (/Non-2xx|Socket errors/.test(text) || Number.isNaN(requests)) {
    throw new Error(`Cannot measure "${url}": ${text}${new TextDecoder().decode(stderr)}`);
  }
  return {
    requests,
    requestsPerSecond: number(/Requests\/sec:\s+([\d.]+)/),
    p50Ms: requests > 0 ? percentile(50) : Infinity,
    p99Ms: requests > 0 ? percentile(99) : Infinity,
  };
}

/** Returns the resident memory of a process. */
export function rssMiB(pid: number): number {
  return Number(/VmRSS:\s+(\d+)/.exec(Deno.readTextFileSync(`/proc/${pid}/status`))?.[1]) / 1024;
}

/** Returns the CPU time of a process with all its threads, with a resolution of 10 ms. */
export function cpuMs(pid: number): number {
  // Fields 14 and 15 of /proc/PID/stat (proc(5)); the name before them ends with the last parenthesis.
  const stat = Deno.readTextFileSync(`/proc/${pid}/stat`);
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return (Number(fields[11]) + Number(fields[12])) * 1000 / TICKS_PER_SECOND;
}

/** Returns the CPU time of this thread, milliseconds; unaffected by other processes. */
export function threadMs(): number {
  try {
    return Number(Deno.readTextFileSync("/proc/self/schedstat").split(" ")[0]) / 1e6;
  } catch {
    return performance.now();
  }
}
