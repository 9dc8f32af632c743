import { libc } from "./c_library.ts";

/**
 * The shortened scheduler time slice, in nanoseconds. Linux's default is 1.4 ms or more, depending on the CPU
 * count.
 */
const SLICE_NS = 200_000n;
/** Numbers of the system calls sched_setattr and sched_getattr by architecture. */
const CALLS = { x86_64: [314n, 315n], aarch64: [274n, 275n] } as const;
/**
 * Size of `struct sched_attr`, and the offsets of `sched_policy`, `sched_flags`, `sched_nice` and
 * `sched_runtime`, in bytes.
 */
const [ATTRIBUTES_BYTES, POLICY, FLAGS, NICE, RUNTIME] = [48, 4, 8, 16, 24];
/**
 * Nice value that gives a thread three times the scheduling weight of other threads. With a higher weight, a
 * busy agent would slow down the node's proxy too much.
 */
const PREFERRED_NICE = -5;
const SCHED_FLAG_RESET_ON_FORK = 1n;
/** The default scheduling policy. */
const SCHED_OTHER = 0;

/**
 * Shortens the scheduler's time slices of threads that respond to requests (sched(7)). When such a thread wakes up, it preempts
 * threads with longer slices at once. Among threads with equal slices, it would often wait for the next timer tick. The slice does not
 * change a thread's share of CPU time. Kernels before Linux 6.12 ignore the setting.
 *
 * Remove when Deno has an API for scheduling attributes.
 */
export class TimeSlices {
  /**
   * Shortens the time slice of a thread; by default, of the calling thread. Threads and processes that this thread starts later
   * inherit the setting. Does nothing if the thread has ended or does not use the default scheduling policy.
   */
  shorten(thread = 0): void {
    this.#change(thread, (attributes) => attributes.setBigUint64(RUNTIME, SLICE_NS, true));
  }

  /**
   * Gives the calling thread a larger share of CPU time, which the threads and processes that it starts do not inherit. Does nothing
   * without CAP_SYS_NICE, or if the operator has chosen a nice value or policy.
   */
  prefer(): void {
    this.#change(0, (attributes) => {
      if (attributes.getInt32(NICE, true) !== 0) return;
      attributes.setInt32(NICE, PREFERRED_NICE, true);
      attributes.setBigUint64(FLAGS, SCHED_FLAG_RESET_ON_FORK, true);
    });
  }

  #change(thread: number, edit: (attributes: DataView) => void): void {
    const [set, get] = CALLS[Deno.build.arch];
    const attributes = new DataView(new ArrayBuffer(ATTRIBUTES_BYTES));
    const buffer = new Uint8Array(attributes.buffer);
    if (libc.syscallWithBuffer(get, BigInt(thread), buffer, BigInt(ATTRIBUTES_BYTES), 0n) !== 0n) return;
    if (attributes.getUint32(POLICY, true) !== SCHED_OTHER) return;
    edit(attributes);
    libc.syscallWithBuffer(set, BigInt(thread), buffer, 0n, 0n);
  }
}
