/** Number of SIGTERM, which stops a container if its image specifies no stop signal. */
export const DEFAULT_STOP_SIGNAL = 15;

/** Highest signal number of Linux. */
const MAX_SIGNAL = 64;

/** Signal numbers on x86-64, arm64 and riscv64 (signal(7)). */
const SIGNALS: Readonly<Record<string, number>> = Object.fromEntries(
  ("HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP TSTP TTIN TTOU URG " +
    "XCPU XFSZ VTALRM PROF WINCH IO PWR SYS").split(" ").map((name, index) => [name, index + 1]),
);

/** Number of SIGRTMIN. It is not the kernel's first real-time signal, because glibc reserves the first two. */
const RTMIN = 34;

/** Returns the number of a signal such as "SIGQUIT", "QUIT", "3" or "SIGRTMIN+3". Undefined for an invalid signal. */
export function signalNumber(text: string): number | undefined {
  const name = text.trim().toUpperCase().replace(/^SIG/, "");
  const realTime = /^RT(MIN|MAX)(?:([+-])(\d{1,2}))?$/.exec(name);
  let number = SIGNALS[name] ?? (/^\d{1,2}$/.test(name) ? Number(name) : 0);
  if (realTime !== null) {
    number = (realTime[1] === "MIN" ? RTMIN : MAX_SIGNAL) +
      Number(`${realTime[2] ?? "+"}${realTime[3] ?? "0"}`);
  }
  return number >= 1 && number <= MAX_SIGNAL ? number : undefined;
}

/** Returns the number of an image's `StopSignal`. Falls back to SIGTERM if it is missing or invalid. */
export function stopSignalNumber(text: string | undefined): number {
  return signalNumber(text ?? "") ?? DEFAULT_STOP_SIGNAL;
}
