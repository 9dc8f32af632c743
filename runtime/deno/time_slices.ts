import { openCLibrary } from "./c_library.ts";

/** Short time slice of the scheduler, nanoseconds. Linux's default is 1.4 ms or more, depending on the CPU count. */
const SLICE_NS = 200_000n;
/** Numbers of the system calls sched_setattr and sched_getattr by architecture. */
const CALLS = { x86_64: [314n, 315n], aarch64: [274n, 275n] } as const;
/** Size of `struct sched_attr`, and the offsets of its fields `sched_policy` and `sched_runtime`, bytes. */
const [ATTRIBUTES_BYTES, POLICY, RUNTIME] = [48, 4, 24];
/** The default scheduling policy. */
const SCHED_OTHER = 0;

const SYMBOLS = { syscall: { parameters: ["i64", "i64", "buffer", "i64", "i64"], result: "i64" } } as const;

/**
 * Shortens the scheduler's time slices of threads that respond to requests (sched(7)). When such a thread wakes up, it preempts
 * threads with longer slices at once. Among threads with equal slices, it would often wait for the next timer tick. The slice does not
 * change a thread's share of CPU time. Kernels before Linux 6.12 ignore the setting.
 *
 * Remove when Deno has an API for scheduling attributes.
 */
export class TimeSlices implements Disposable {
  readonly #library = openCLibrary(SYMBOLS);

  /**
   * Shortens the time slice of a thread; by default, of the calling thread. Threads and processes that this thread starts later
   * inherit the setting. Does nothing if the thread has ended or does not use the default scheduling policy.
   */
  shorten(thread = 0): void {
    const [set, get] = CALLS[Deno.build.arch];
    const { syscall } = this.#library.symbols;
    const attributes = new DataView(new ArrayBuffer(ATTRIBUTES_BYTES));
    const buffer = new Uint8Array(attributes.buffer);
    if (syscall(get, BigInt(thread), buffer, BigInt(ATTRIBUTES_BYTES), 0n) !== 0n) return;
    if (attributes.getUint32(POLICY, true) !== SCHED_OTHER) return;
    attributes.setBigUint64(RUNTIME, SLICE_NS, true);
    syscall(set, BigInt(thread), buffer, 0n, 0n);
  }

  [Symbol.dispose](): void {
    this.#library.close();
  }
}
